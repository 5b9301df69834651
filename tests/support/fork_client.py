"""Nodes of the tests, copied from a process that has imported what they need.

Imports are three quarters of the work of a node's start, and a run of the tests starts hundreds.
The copy is what `python -m swarmd run` becomes (copied_node.py). What starts a node in another way
(supervisord, a terminal, another release) executes it, as users do.
"""

import atexit
import contextlib
import functools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import IO, Any, Final

from swarmd.supervision.template import as_subreaper
from tests.support.paths import ROOT

SOCKET_FD_VARIABLE: Final = "SOCKET_OF_TESTS"
MAX_REQUEST_BYTES: Final = 1 << 17
"""A request in bytes."""
_ROOM: Final = "ROOM_OF_TESTS"
_PROGRAM: Final = [sys.executable, "-m", "swarmd", "run"]
_turn = threading.Lock()


class ForkedProcess:
    """A child that was forked, not executed; what subprocess.Popen is to the others."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._ended = os.pidfd_open(pid)

    def __del__(self) -> None:
        os.close(self._ended)

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._ended, select.POLLIN)
            if not ended.poll(None if timeout is None else 1000 * timeout):
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
            self.returncode = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def spawn(argv: Sequence[str], environment: Mapping[str, str], log: IO[bytes]) -> Any:
    """That command, which writes to the log: a copy where it runs a node of this source."""
    program, network = list(argv), ""
    if argv[0] == "nsenter" and argv[2] == "--":
        network, program = argv[1].removeprefix("--net="), program[3:]
    if program[: len(_PROGRAM)] != _PROGRAM:
        return subprocess.Popen(argv, stdout=log, stderr=log, env=environment, cwd=ROOT)
    request = {"argv": program, "environment": dict(environment), "network": network}
    with _turn, as_subreaper():
        link = _original(frozenset(_for_loading(environment).items()))
        socket.send_fds(link, [json.dumps(request).encode()], [log.fileno()])
        return ForkedProcess(int(link.recv(MAX_REQUEST_BYTES)))


def _for_loading(environment: Mapping[str, str]) -> dict[str, str]:
    """What an interpreter and its loader read as they start, and not later."""
    return {k: v for k, v in environment.items() if k.startswith(("PYTHON", "LD_"))}


@functools.cache
def _original(loaded_with: frozenset[tuple[str, str]]) -> socket.socket:
    """To the process that is copied by nodes with this; it ends with this one."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "tests.support.fork_server",
                "x" * 4096,
            ],  # room for the words of a copy
            stdin=subprocess.DEVNULL,
            pass_fds=(theirs.fileno(),),
            env={
                **os.environ,
                **dict(loaded_with),
                SOCKET_FD_VARIABLE: str(theirs.fileno()),
                _ROOM: "x" * (MAX_REQUEST_BYTES // 2),
            },
            cwd=ROOT,
        )

    @atexit.register
    def end() -> None:
        ours.close()
        process.wait()

    return ours
