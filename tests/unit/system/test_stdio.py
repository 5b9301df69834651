"""The commands, where their output cannot go: as any program of Unix."""

import subprocess
import sys

import pytest


def run(program: str, redirection: str) -> tuple[int, str]:
    line = f'"$0" -m {program} --help {redirection}'
    done = subprocess.run(
        ["sh", "-c", line, sys.executable], capture_output=True, text=True, check=False
    )
    return done.returncode, done.stderr


@pytest.mark.parametrize("program", ["swarmd", "swarmd.ctl"])
def test_a_full_disk_is_an_error_in_one_line(program: str):
    error = "Error: cannot write it all: No space left on device\n"
    assert (1, error) == run(program, ">/dev/full")


def test_a_closed_output_is_nobody_who_listens():
    assert (0, "") == run("swarmd.ctl", "<&- >&-")
