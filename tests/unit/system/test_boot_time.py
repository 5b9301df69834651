"""The time of a boot on a server that shares its kernel."""

import subprocess
import sys
import time

import pytest


def test_boot_of_a_container_is_the_start_of_its_init_process():
    script = "from swarmd.system.processes.boot_ids import boot_time; print(boot_time())"
    before = time.time()
    command = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc"]
    if subprocess.run([*command, "true"], check=False, capture_output=True).returncode:
        pytest.skip("cannot create a PID namespace")
    booted = float(subprocess.check_output([*command, sys.executable, "-c", script]))
    assert before - 2 <= booted <= time.time() + 2  # the kernel rounds its own boot time
