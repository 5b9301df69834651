"""Starting the template's process; light, so that `swarmd run` can do it before its own imports."""

import os
import socket
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import swarmd
from swarmd.ipc.environment import TEMPLATE_FD
from swarmd.supervision.environment import child_environment

_ARGV: Final = (sys.executable, "-P", "-m", "workers.template")


class TemplateProcess(NamedTuple):
    """A template, the way to it, and the age of its code."""

    process: subprocess.Popen[bytes]
    link: socket.socket
    code_mtime: int


_early: list[TemplateProcess] = []


def start_early() -> None:
    """It imports while this process does; the next `start` gives it."""
    _early.append(execute(os.environ))


def start(environment: Mapping[str, str]) -> TemplateProcess:
    """The one that started early, or another; raises OSError."""
    return _early.pop() if _early else execute(environment)


def source_mtime() -> int:
    """Another number once it was replaced."""
    return Path(swarmd.__file__).stat().st_mtime_ns


def execute(environment: Mapping[str, str]) -> TemplateProcess:
    """Raises OSError."""
    code = source_mtime()
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    ours.setblocking(False)
    with theirs:
        process = subprocess.Popen(  # noqa: S603  our own command line
            _ARGV,
            stdin=subprocess.DEVNULL,
            pass_fds=(theirs.fileno(),),
            env={**child_environment(environment), TEMPLATE_FD: str(theirs.fileno())},
            start_new_session=True,
        )
    return TemplateProcess(process, ours, code)
