"""Start the template process. This module has few imports, so `swarmd run` can use it early."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import swarmd
from swarmd.errors import CannotBootError
from swarmd.ipc.environment import TEMPLATE_FD
from swarmd.launcher import python_command
from swarmd.supervision.environment import child_environment
from swarmd.system.processes.process import require_limits

_ARGV: Final = python_command("workers.template")


class TemplateProcess(NamedTuple):
    """A running template, its request socket, and the modification time of its code."""

    process: subprocess.Popen[bytes]
    link: socket.socket
    code_mtime: int


_early: list[TemplateProcess] = []


def start_early() -> None:
    """Start a template that imports in parallel with this process. `start` returns it later."""
    with contextlib.suppress(CannotBootError, OSError):  # The node reports these.
        require_limits()  # The subprocesses inherit the template's limits.
        _early.append(execute(os.environ))


def start(environment: Mapping[str, str]) -> TemplateProcess:
    """Return the template that was started early, or start one. May raise OSError."""
    return _early.pop() if _early else execute(environment)


def source_mtime() -> int:
    """Return a timestamp that changes when the installed code is replaced."""
    return Path(swarmd.__file__).stat().st_mtime_ns


def execute(environment: Mapping[str, str]) -> TemplateProcess:
    """Start a new template process. May raise OSError."""
    mtime = source_mtime()
    parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    parent_end.setblocking(False)
    with child_end:
        process = subprocess.Popen(  # noqa: S603 - a fixed command line
            _ARGV,
            stdin=subprocess.DEVNULL,
            pass_fds=(child_end.fileno(),),
            env={**child_environment(environment), TEMPLATE_FD: str(child_end.fileno())},
            start_new_session=True,
        )
    return TemplateProcess(process, parent_end, mtime)
