"""Detect that supervisord lacks the descriptors or PIDs to start a task."""

import contextlib
import os
from typing import Final

_PIPES_PER_START: Final = 5


def describe_shortage() -> str:
    """Try what a start requires, and describe the failure, if any."""
    try:
        with contextlib.ExitStack() as undo:
            for _ in range(_PIPES_PER_START):
                for descriptor in os.pipe():
                    undo.callback(os.close, descriptor)
    except OSError as error:
        return f"supervisord cannot open files: {error.strerror}"
    try:
        if (pid := os.fork()) == 0:
            os._exit(0)
    except OSError as error:
        return f"supervisord cannot fork: {error.strerror}"
    os.waitpid(pid, 0)
    return ""
