"""A helper process that runs health checks in the same context as their tasks.

    python -m workers.agent.executors.supervisor.check_runner

The agent cannot fork safely because gRPC starts threads. This single-threaded process forks the
same `Child` as the plugin, which applies the task's cgroup, limits, privileges and mounts before
exec. supervisord is not involved, so checks work with any plugin version.

Requests and responses are newline-delimited JSON. When stdin closes, the runner kills the remaining
checks and exits.
"""

import contextlib
import json
import math
import os
import selectors
import signal
import time
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.spawn.setup import Descriptors, die_with_parent, reset_signals

MAX_OUTPUT_BYTES: Final = 1024  # Only the end of a check's output is reported.
_READ_BYTES: Final = 1 << 16  # The capacity of a pipe.
_STDIN: Final = 0
_STDOUT: Final = 1
_MAX_SELECT_SECONDS: Final = 3600.0  # Selectors reject timeouts of several weeks.
_NO_DEADLINE: Final = math.inf  # Marks an aborted check, which needs no further response.


@dataclass(slots=True)
class _RunningCheck:
    """A running check. `error_pipe` reports setup errors and is closed by a successful exec."""

    number: int
    pid: int
    output: int
    error_pipe: int
    deadline: float
    captured: bytes = b""


class Runner:
    """The event loop that starts, times out and reaps checks."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._running: dict[int, _RunningCheck] = {}
        self._buffer = b""
        self._signals, waker = os.pipe()  # Signals alone do not interrupt select (PEP 475).
        os.set_blocking(self._signals, False)
        os.set_blocking(waker, False)
        signal.set_wakeup_fd(waker, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)

    def run(self) -> None:
        """Serve requests until the agent closes stdin."""
        self._selector.register(_STDIN, selectors.EVENT_READ, self._read_requests)
        self._selector.register(self._signals, selectors.EVENT_READ, self._drain_signals)
        while _STDIN in self._selector.get_map():
            for key, _ in self._selector.select(self._select_timeout()):
                key.data()
            self._reap()
            for check in self._overdue():
                _respond(check.number, is_late=True, said=_decode(check.captured))
                self._abort(check)
        for check in self._running.values():
            _kill(check.pid)

    def _select_timeout(self) -> float:
        earliest = min((check.deadline for check in self._running.values()), default=_NO_DEADLINE)
        return min(max(0.0, earliest - time.monotonic()), _MAX_SELECT_SECONDS)

    def _overdue(self) -> list[_RunningCheck]:
        now = time.monotonic()
        return [check for check in self._running.values() if check.deadline <= now]

    def _abort(self, check: _RunningCheck) -> None:
        check.deadline = _NO_DEADLINE
        _kill(check.pid)

    def _drain_signals(self) -> None:
        os.read(self._signals, _READ_BYTES)

    def _read_requests(self) -> None:
        chunk = os.read(_STDIN, _READ_BYTES)
        if not chunk:
            self._selector.unregister(_STDIN)
        *lines, self._buffer = (self._buffer + chunk).split(b"\n")
        for line in lines:
            self._handle_request(json.loads(line))

    def _handle_request(self, request: dict[str, Any]) -> None:
        """Start a check, or cancel one if the request contains only its number."""
        if "child" not in request:
            for check in self._running.values():
                if check.number == request["number"]:
                    self._abort(check)
            return
        try:
            check = _start(request)
        except OSError as error:
            reason = f"cannot be started: {error.strerror}"
            _respond(request["number"], why_not=reason, errno=error.errno)
            return
        self._running[check.pid] = check
        self._selector.register(check.output, selectors.EVENT_READ, partial(self._read, check))

    def _read(self, check: _RunningCheck) -> None:
        chunk = _read_available(check.output)
        check.captured = (check.captured + chunk)[-MAX_OUTPUT_BYTES:]
        if not chunk:
            self._selector.unregister(check.output)

    def _reap(self) -> None:
        while self._running:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:
                return
            if check := self._running.pop(pid, None):
                self._finish(check, status)

    def _finish(self, check: _RunningCheck, status: int) -> None:
        """Report a check's result without waiting for EOF, which its children could delay."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(check.pid, signal.SIGKILL)
        captured = (check.captured + _read_available(check.output))[-MAX_OUTPUT_BYTES:]
        exec_error = _read_available(check.error_pipe)
        if check.output in self._selector.get_map():
            self._selector.unregister(check.output)
        os.close(check.output)
        os.close(check.error_pipe)
        if check.deadline != _NO_DEADLINE:
            _respond(
                check.number,
                code=os.waitstatus_to_exitcode(status),
                said=_decode(captured),
                why_not=exec_error.decode(errors="replace"),
            )


def _start(request: dict[str, Any]) -> _RunningCheck:
    child = Child.from_dict(request["child"] | {"parent": os.getpid()}).setup()
    with contextlib.ExitStack() as child_fds, contextlib.ExitStack() as parent_fds:
        output, child_output = _pipe(parent_fds, child_fds)
        error_pipe, child_errors = _pipe(parent_fds, child_fds)
        devnull = os.open(os.devnull, os.O_RDONLY)
        child_fds.callback(os.close, devnull)
        pid = child.fork()
        if pid == 0:
            reset_signals()
            child.run(Descriptors(devnull, child_output, child_output, child_errors))
        parent_fds.pop_all()
    deadline = time.monotonic() + request["timeout"]
    return _RunningCheck(request["number"], pid, output, error_pipe, deadline)


def _pipe(parent_fds: contextlib.ExitStack, child_fds: contextlib.ExitStack) -> tuple[int, int]:
    reader, writer = os.pipe()
    parent_fds.callback(os.close, reader)
    child_fds.callback(os.close, writer)
    os.set_blocking(reader, False)
    return reader, writer


def _decode(output: bytes) -> str:
    return output.decode(errors="replace").strip()


def _read_available(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, _READ_BYTES)
    except BlockingIOError:
        return b""


def _kill(pid: int) -> None:
    """Kill a check's process group, or only the process if it has not created the group yet."""
    try:
        os.killpg(pid, signal.SIGKILL)
    except ProcessLookupError:
        os.kill(pid, signal.SIGKILL)


def _respond(number: int, **fields: Any) -> None:
    response = json.dumps({"number": number, **fields}).encode() + b"\n"
    while response:
        response = response[os.write(_STDOUT, response) :]


if __name__ == "__main__":
    die_with_parent(os.getppid())
    Runner().run()
