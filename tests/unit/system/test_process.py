"""What a process of a node asks of the kernel for itself."""

import resource
import subprocess
import sys

from tests.support.paths import ROOT

ASKS = """
import ctypes, os, resource
from swarmd.system.process import settle_in
os.umask(0)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
settle_in()
dumpable = ctypes.CDLL(None).prctl(3, 0, 0, 0, 0)
print(dumpable, oct(os.umask(0)), resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


def test_it_leaves_no_core_and_uses_the_descriptors_that_it_may():
    ran = subprocess.run(
        [sys.executable, "-c", ASKS], cwd=ROOT, capture_output=True, text=True, check=True
    )
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    most = 65536 if hard == resource.RLIM_INFINITY else min(hard, 65536)
    assert ["0", "0o22", str(most)] == ran.stdout.split()
