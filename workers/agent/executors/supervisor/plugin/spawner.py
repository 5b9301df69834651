"""Start children of supervisord directly, or through the zygote during a burst of starts."""

import contextlib
import errno
import math
import os
import signal
import socket
import sys
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from swarmd.system import libc
from workers.agent.spawn import pid_namespace, run_zygote, zygote
from workers.agent.spawn.setup import Descriptors, Setup, die_with_parent, fork_with_signals

# A direct fork costs a few milliseconds more, and the zygote's start costs about ten times that.
BURST_STARTS: Final = 10
_BURST_SECONDS: Final = 5.0
_START_SECONDS: Final = 0.5  # Its files may be on a stalled disk.
_RETRY_SECONDS: Final = 60.0
_RESPONSE_TIMEOUT: Final = 2.0  # A fork normally takes less than a millisecond.
COMMAND: Final = (sys.executable, "-ISB", "-Xutf8", str(Path(run_zygote.__file__).resolve()))


class Spawner:
    """The zygote's client. The zygote takes memory, so it runs only during a burst."""

    def __init__(self) -> None:
        self._additions = deque([-math.inf], maxlen=BURST_STARTS)
        self._starts = deque([-math.inf], maxlen=BURST_STARTS)
        self._socket: socket.socket | None = None
        self._pidfd = -1  # Unlike a PID, a pidfd cannot come to refer to another process.
        self._retry_at = 0.0 if zygote.SYS_CLONE else math.inf

    def expect_start(self) -> None:
        """Count a new task. A burst of those lets the zygote fork even the first of them."""
        self._additions.append(time.monotonic())

    def start(self, setup: Setup, descriptors: Descriptors, *init_pipe: int) -> int:
        """Start a child of supervisord and return its PID, or raise OSError.

        A child may exist even after an error, and the caller must ensure that it is killed.
        A sandbox needs an `init_pipe`; see `pid_namespace`.
        """
        self._starts.append(now := time.monotonic())
        if self._socket is None and self._retry_at <= now < self._burst_end:
            self._start_zygote()
        try:
            is_sent = self._socket and zygote.send(self._socket, setup, descriptors, *init_pipe)
        except OSError:
            self.close()
        else:
            if is_sent:
                return self._receive_pid()
        fork = partial(pid_namespace.fork_into_new, os.fork, *init_pipe) if init_pipe else os.fork
        if not (pid := fork_with_signals(fork)):
            setup.run(descriptors)
        return pid

    def close_after_burst(self, call_again_in: Callable[[float], None]) -> None:
        """Stop the zygote if the burst is over."""
        seconds = self._burst_end - time.monotonic()
        if seconds <= 0:
            self.close()
        elif self._socket:
            call_again_in(seconds)

    def close(self) -> None:
        """Stop the zygote. The next task of a burst starts a new one."""
        if self._socket is None:
            return
        self._socket.close()
        self._socket = None
        with contextlib.suppress(ProcessLookupError):  # supervisord reaped it already
            libc.pidfd_send_signal(self._pidfd, signal.SIGKILL)
        os.close(self._pidfd)

    @property
    def _burst_end(self) -> float:
        return max(self._additions[0], self._starts[0]) + _BURST_SECONDS

    def _receive_pid(self) -> int:
        assert self._socket is not None
        try:
            result = int(self._socket.recv(64) or -errno.EPIPE)
        except OSError:
            result = -errno.ETIMEDOUT
        if result > 0:
            return result
        self.close()
        raise OSError(-result, os.strerror(-result))

    def _start_zygote(self) -> None:
        requests, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        parent = os.getpid()
        with child_end, contextlib.ExitStack() as undo:
            undo.enter_context(requests)
            if not (pid := fork_with_signals(os.fork)):
                _execute_zygote(child_end.fileno(), parent)
            self._pidfd, self._socket = libc.pidfd_open(pid), requests
            undo.pop_all()
        requests.settimeout(_START_SECONDS)
        with contextlib.suppress(OSError):
            if requests.recv(zygote.MAX_REQUEST_BYTES) == zygote.GREETING:
                requests.settimeout(_RESPONSE_TIMEOUT)
                return
        self.close()
        self._retry_at = time.monotonic() + _RETRY_SECONDS


def _execute_zygote(requests: int, supervisord: int) -> NoReturn:
    try:
        os.setsid()
        die_with_parent(supervisord)
        devnull = os.open(os.devnull, os.O_WRONLY)
        for target, descriptor in enumerate((requests, devnull, devnull)):
            os.dup2(descriptor, target)
        libc.closerange(3, 1 << 20)
        os.execv(COMMAND[0], COMMAND)  # noqa: S606 - a fixed command
    finally:
        os._exit(1)  # Never return into supervisord's code.
