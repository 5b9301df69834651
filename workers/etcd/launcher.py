"""Run a program that ends with the process that started it; busybox's setpriv cannot do that.

python -IS bound.py PID PROGRAM ARGUMENT…
"""

import ctypes
import os
import signal
import sys
from typing import Final

_PR_SET_PDEATHSIG: Final = 1


def main(starter: int, program: str, *arguments: str) -> None:
    """Become that program; `starter` is the process that it is bound to."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    if os.getppid() == starter:  # else it ended before the kernel knew
        os.execv(program, [program, *arguments])  # noqa: S606  it is to be replaced, by no shell


if __name__ == "__main__":
    main(int(sys.argv[1]), *sys.argv[2:])
