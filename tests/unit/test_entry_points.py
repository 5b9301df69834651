"""The commands and modules that installed files and stored specs of earlier releases name."""

import subprocess
import sys

import pytest

from swarmd import __version__
from tests.support.paths import ROOT

SWARMD_SCRIPT = ("-c", "from swarmd.__main__ import run; run()")
SWARMCTL_SCRIPT = ("-c", "from swarmd.ctl.__main__ import run; run()")


def python(*args: str) -> str:
    command = [sys.executable, *args]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert 0 == result.returncode, result.stderr
    return result.stdout


@pytest.mark.parametrize("swarmd", [SWARMD_SCRIPT, ("-P", "swarmd/launcher.py", "swarmd")])
def test_stored_command_reaches_the_supervisor_endpoint(swarmd):
    assert "Serve Supervisor's API" in python(*swarmd, "supervisor-endpoint", "--help")


@pytest.mark.parametrize("program", [SWARMCTL_SCRIPT, ("-m", "swarmd.ctl"), ("-m", "swarmd")])
def test_installed_command_starts(program):
    assert __version__ in python(*program, "--version")


def test_installer_finds_the_modules_of_the_commands():
    python("-c", "import swarmd.cli.main, swarmd.cli.unit, swarmd.ctl.main")
