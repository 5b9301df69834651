"""Launcher for a program that must be killed when its parent exits.

BusyBox's setpriv cannot do this. The script runs in isolated mode and cannot import swarmd:

    python -IS launcher.py PID PROGRAM [ARGUMENT...]
"""

import ctypes
import os
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1


def main(parent_pid: int, program: str, *arguments: str) -> None:
    """Set the parent-death signal and execute the program."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() == parent_pid:  # otherwise the parent exited before prctl() took effect
        os.execv(program, [program, *arguments])  # noqa: S606 - no shell is needed


if __name__ == "__main__":
    main(int(sys.argv[1]), *sys.argv[2:])
