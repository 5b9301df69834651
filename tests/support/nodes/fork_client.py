"""Start test nodes quickly by forking them from fork_server.

Imports take three quarters of a node's startup time, and the suite starts hundreds of nodes. Only
`python -m swarmd run` is forked. Nodes that run under supervisord, in a terminal or from another
release are executed normally.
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
from pathlib import Path
from typing import IO, Any, Final

from swarmd.supervision.template import as_subreaper
from swarmd.system import libc
from tests.support.host import cgroups
from tests.support.host.process_marks import get_mark
from tests.support.paths import ROOT

SOCKET_FD_VARIABLE: Final = "FORK_SERVER_SOCKET_FD"
MAX_REQUEST_BYTES: Final = 1 << 17
_PADDING_VARIABLE: Final = "FORK_SERVER_PADDING"
_PROGRAM: Final = [sys.executable, "-m", "swarmd", "run"]
_lock = threading.Lock()


class ForkedProcess:
    """A forked child process with the interface of subprocess.Popen."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._pidfd = libc.pidfd_open(pid)

    def __del__(self) -> None:
        os.close(self._pidfd)

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            poller = select.poll()
            poller.register(self._pidfd, select.POLLIN)
            if not poller.poll(None if timeout is None else 1000 * timeout):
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


def spawn(
    argv: Sequence[str], environment: Mapping[str, str], log: IO[bytes], cgroup: Path | None
) -> Any:
    """Start a command with its output in `log`, using the fork server if possible."""
    program, network = list(argv), ""
    if argv[0] == "nsenter" and argv[2] == "--":
        network, program = argv[1].removeprefix("--net="), program[3:]
    if program[: len(_PROGRAM)] != _PROGRAM:
        return subprocess.Popen(
            cgroups.wrap(cgroup, argv), stdout=log, stderr=log, env=environment, cwd=ROOT
        )
    request = {"argv": program, "environment": dict(environment), "network": network}
    request |= {"mark": get_mark(), "cgroup": str(cgroup or "")}
    with _lock, as_subreaper():
        server = _start_server(frozenset(_startup_variables(environment).items()))
        socket.send_fds(server, [json.dumps(request).encode()], [log.fileno()])
        return ForkedProcess(int(server.recv(MAX_REQUEST_BYTES)))


def _startup_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that Python and the dynamic loader read only at startup."""
    return {k: v for k, v in environment.items() if k.startswith(("PYTHON", "LD_"))}


@functools.cache
def _start_server(startup_variables: frozenset[tuple[str, str]]) -> socket.socket:
    """Start one fork server per set of variables and return its socket. It stops at exit."""
    client_socket, server_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with server_socket:
        process = subprocess.Popen(
            # The padding reserves space for each fork's command line and environment.
            [sys.executable, "-m", "tests.support.nodes.fork_server", "x" * 4096],
            stdin=subprocess.DEVNULL,
            pass_fds=(server_socket.fileno(),),
            env={
                **os.environ,
                **dict(startup_variables),
                SOCKET_FD_VARIABLE: str(server_socket.fileno()),
                _PADDING_VARIABLE: "x" * (MAX_REQUEST_BYTES // 2),
            },
            cwd=ROOT,
        )

    @atexit.register
    def stop_server() -> None:
        client_socket.close()
        process.wait()

    return client_socket
