"""A small fork server that starts tasks on behalf of supervisord.

After a fork, every page that supervisord writes must be copied, which costs 5 ms of kernel time per
task at 1,000 tasks. The zygote touches almost no memory and is ten times faster. It uses
CLONE_PARENT, so the new processes are children of supervisord: they are reaped by it and die with
it.

If the zygote is unavailable, supervisord forks directly.
"""

import contextlib
import errno
import gc
import json
import os
import platform
import signal
import socket
from typing import Final, NoReturn

from swarmd.system import libc
from workers.agent.executors.supervisor.plugin import pid_namespace
from workers.agent.executors.supervisor.plugin.child import (
    HANDLED_SIGNALS,
    Child,
    Descriptors,
    die_with_parent,
    reset_signals,
)

_IS_SUPPORTED: Final = platform.machine() in ("x86_64", "aarch64", "riscv64")
_CLONE_PARENT: Final = 0x8000
_SYS_CLONE: Final = 56 if platform.machine() == "x86_64" else 220
_MAX_REQUEST_BYTES: Final = 64 << 10  # Always fits in the socket buffer.
_RESPONSE_TIMEOUT: Final = 2.0  # A fork normally takes about a millisecond.
_DESCRIPTORS: Final = 64
_syscall = libc.LIBC.syscall


class NoZygoteError(Exception):
    """Nothing was forked: supervisord has to fork this process itself."""


class Zygote:
    """The zygote's client. It starts lazily, as supervisord daemonizes after loading plugins."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._pidfd = -1  # Unlike a PID, a pidfd cannot come to refer to another process.

    def start(self, child: Child, descriptors: Descriptors, *init_pipe: int) -> int:
        signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED_SIGNALS)
        try:
            with contextlib.suppress(NoZygoteError):
                return self._fork(child, descriptors, *init_pipe)
            pid = pid_namespace.fork_into_new(os.fork, *init_pipe) if init_pipe else os.fork()
            if not pid:
                reset_signals()
                child.run(descriptors)
            return pid
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)

    def _fork(self, child: Child, descriptors: Descriptors, *init_pipe: int) -> int:
        """Start a child of supervisord and return its PID. Raise NoZygoteError or OSError.

        A child may exist even after an OSError, and the caller must ensure that it is killed.
        A sandbox needs an `init_pipe`; see `pid_namespace`.
        """
        streams, sockets = descriptors[:4], descriptors.sockets
        request = bytes([len(sockets)]) + json.dumps(child.to_dict()).encode()
        if not _IS_SUPPORTED or len(request) > _MAX_REQUEST_BYTES:
            raise NoZygoteError("unsupported architecture or request too large")
        requests = self._socket or self._start()
        try:
            socket.send_fds(requests, [request], [*sockets, *streams, *init_pipe])
        except OSError as error:
            self.close()
            raise NoZygoteError(str(error)) from error
        return self._receive_pid(requests)

    def close(self) -> None:
        """Stop the zygote. The next fork starts a new one."""
        if self._socket is None:
            return
        self._socket.close()
        self._socket = None
        with contextlib.suppress(ProcessLookupError):  # supervisord reaped it already
            libc.pidfd_send_signal(self._pidfd, signal.SIGKILL)
        os.close(self._pidfd)

    def _receive_pid(self, requests: socket.socket) -> int:
        try:
            result = int(requests.recv(64) or -errno.EPIPE)
        except OSError:
            result = -errno.ETIMEDOUT
        if result > 0:
            return result
        self.close()
        raise OSError(-result, os.strerror(-result))

    def _start(self) -> socket.socket:
        parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        parent_end.settimeout(_RESPONSE_TIMEOUT)
        parent = os.getpid()
        with child_end:
            try:
                pid = os.fork()
            except OSError:
                parent_end.close()
                raise
            if pid == 0:
                _serve(child_end, parent)
        self._pidfd = libc.pidfd_open(pid)
        self._socket = parent_end
        return parent_end


def _serve(requests: socket.socket, supervisord: int) -> NoReturn:
    try:
        gc.disable()  # Finalizers of supervisord's garbage would close reused descriptors.
        os.setsid()
        reset_signals()
        _close_all_except(requests.fileno())
        die_with_parent(supervisord)
        while True:
            request, descriptors, _, _ = socket.recv_fds(requests, _MAX_REQUEST_BYTES, _DESCRIPTORS)
            if not request:
                break
            requests.send(str(_fork(request, descriptors)).encode())
    finally:
        os._exit(0)  # Never return into supervisord's code.


def _fork(request: bytes, descriptors: list[int]) -> int:
    """Fork in the zygote, and return the child's PID or a negative errno."""
    sockets = tuple(descriptors[: request[0]])
    stdin, stdout, stderr, errors, *init_pipe = descriptors[len(sockets) :]
    try:
        pid = pid_namespace.fork_into_new(_clone, *init_pipe) if init_pipe else _clone()
    except OSError as error:
        pid = -(error.errno or errno.EIO)
    if pid == 0:
        child = Child.from_dict(json.loads(request[1:]))
        child.run(Descriptors(stdin, stdout, stderr, errors, sockets))
    for descriptor in descriptors:
        os.close(descriptor)
    return pid


def _clone() -> int:
    return libc.check(_syscall(_SYS_CLONE, _CLONE_PARENT | signal.SIGCHLD, 0, 0, 0, 0))


def _close_all_except(descriptor: int) -> None:
    devnull = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(devnull, stream)
    libc.closerange(3, descriptor)
    libc.closerange(descriptor + 1, 1 << 20)
