"""Commands with closed or unwritable output."""

import subprocess
import sys

import pytest


def run(program: str, redirection: str) -> tuple[int, str]:
    line = f'"$0" -m {program} --help {redirection}'
    result = subprocess.run(
        ["sh", "-c", line, sys.executable], capture_output=True, text=True, check=False
    )
    return result.returncode, result.stderr


@pytest.mark.parametrize("program", ["swarmd", "swarmd.ctl"])
def test_full_disk_prints_a_one_line_error(program: str):
    error = "Error: cannot write output: No space left on device\n"
    assert (1, error) == run(program, ">/dev/full")


def test_closed_streams_are_ignored():
    assert (0, "") == run("swarmd.ctl", "<&- >&-")
