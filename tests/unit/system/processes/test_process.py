"""Process-wide startup settings."""

import resource
import subprocess
import sys

from tests.support.paths import ROOT

SCRIPT = """
import ctypes, os, resource
from swarmd.system.processes.process import configure_process
os.umask(0)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
configure_process()
dumpable = ctypes.CDLL(None).prctl(3, 0, 0, 0, 0)
print(dumpable, oct(os.umask(0)), resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


def test_core_dumps_umask_and_file_limit_are_configured():
    result = subprocess.run(
        [sys.executable, "-c", SCRIPT], cwd=ROOT, capture_output=True, text=True, check=True
    )
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    limit = 65536 if hard == resource.RLIM_INFINITY else min(hard, 65536)
    assert ["0", "0o22", str(limit)] == result.stdout.split()
