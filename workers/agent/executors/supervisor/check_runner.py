"""A small program that runs health checks for the agent, each as its task's own process would be.

    python -m workers.agent.executors.supervisor.check_runner

The agent has gRPC's threads, which do not survive a fork; this has none. It forks the `Child` that
supervisord's plugin makes of a task: in the task's cgroup, with its limits, its privileges and its
view of the mounts, before anything of the check is executed. It needs no supervisord for that, and
so it is the same with a plugin of any version.

One JSON object a line, in and out. Ends, with the checks that run, when its input does.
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

from workers.agent.executors.supervisor.plugin.child import (
    Child,
    Descriptors,
    die_with_parent,
    reset_signals,
)

MAX_OUTPUT_BYTES: Final = 1024  # bytes of a check's output that are shown
_PIECE: Final = 1 << 16  # as much as a pipe holds
_IN: Final = 0
_OUT: Final = 1
_LONGEST_PAUSE: Final = 3600.0  # seconds; a selector refuses some weeks
_ANSWERED: Final = math.inf


@dataclass(slots=True)
class _Running:
    """One check; `why_not` is the pipe that exec closes."""

    number: int
    pid: int
    output: int
    why_not: int
    deadline: float
    said: bytes = b""


class Runner:
    """All checks that run, by the pid of each."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._running: dict[int, _Running] = {}
        self._unread = b""
        self._signals, waker = os.pipe()  # a signal alone does not end a wait (PEP 475)
        os.set_blocking(self._signals, False)
        os.set_blocking(waker, False)
        signal.set_wakeup_fd(waker, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)

    def run(self) -> None:
        """Run until the agent closes our input."""
        self._selector.register(_IN, selectors.EVENT_READ, self._take_requests)
        self._selector.register(self._signals, selectors.EVENT_READ, self._take_signals)
        while _IN in self._selector.get_map():
            for key, _ in self._selector.select(self._pause()):
                key.data()
            self._reap()
            for check in self._late():
                _answer(check.number, is_late=True)
                self._give_up(check)
        for check in self._running.values():
            _kill(check.pid)

    def _pause(self) -> float:
        first = min((one.deadline for one in self._running.values()), default=_ANSWERED)
        return min(max(0.0, first - time.monotonic()), _LONGEST_PAUSE)

    def _late(self) -> list[_Running]:
        now = time.monotonic()
        return [one for one in self._running.values() if one.deadline <= now]

    def _give_up(self, check: _Running) -> None:
        check.deadline = _ANSWERED
        _kill(check.pid)

    def _take_signals(self) -> None:
        os.read(self._signals, _PIECE)

    def _take_requests(self) -> None:
        piece = os.read(_IN, _PIECE)
        if not piece:
            self._selector.unregister(_IN)
        *lines, self._unread = (self._unread + piece).split(b"\n")
        for line in lines:
            self._take(json.loads(line))

    def _take(self, request: dict[str, Any]) -> None:
        """A check to run, or the number of an abandoned one."""
        if "child" not in request:
            for check in self._running.values():
                if check.number == request["number"]:
                    self._give_up(check)
            return
        try:
            check = _start(request)
        except OSError as error:
            _answer(request["number"], why_not=f"cannot be started: {error.strerror}")
            return
        self._running[check.pid] = check
        self._selector.register(check.output, selectors.EVENT_READ, partial(self._read, check))

    def _read(self, check: _Running) -> None:
        piece = _available(check.output)
        check.said = (check.said + piece)[-MAX_OUTPUT_BYTES:]
        if not piece:
            self._selector.unregister(check.output)

    def _reap(self) -> None:
        while self._running:
            pid, status = os.waitpid(-1, os.WNOHANG)
            if not pid:
                return
            if check := self._running.pop(pid, None):
                self._end(check, status)

    def _end(self, check: _Running, status: int) -> None:
        """The end of its process counts: what it left running may hold its output open."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(check.pid, signal.SIGKILL)
        said = (check.said + _available(check.output))[-MAX_OUTPUT_BYTES:]
        why_not = _available(check.why_not)
        if check.output in self._selector.get_map():
            self._selector.unregister(check.output)
        os.close(check.output)
        os.close(check.why_not)
        if check.deadline != _ANSWERED:
            _answer(
                check.number,
                code=os.waitstatus_to_exitcode(status),
                said=said.decode(errors="replace").strip(),
                why_not=why_not.decode(errors="replace"),
            )


def _start(request: dict[str, Any]) -> _Running:
    child = Child.from_dict(request["child"] | {"parent": os.getpid()})
    with contextlib.ExitStack() as its, contextlib.ExitStack() as ours:
        output, its_output = _pipe(ours, its)
        why_not, its_why_not = _pipe(ours, its)
        nothing = os.open(os.devnull, os.O_RDONLY)
        its.callback(os.close, nothing)
        pid = os.fork()
        if pid == 0:
            reset_signals()
            child.run(Descriptors(nothing, its_output, its_output, its_why_not))
        ours.pop_all()
    deadline = time.monotonic() + request["timeout"]
    return _Running(request["number"], pid, output, why_not, deadline)


def _pipe(ours: contextlib.ExitStack, its: contextlib.ExitStack) -> tuple[int, int]:
    reader, writer = os.pipe()
    ours.callback(os.close, reader)
    its.callback(os.close, writer)
    os.set_blocking(reader, False)
    return reader, writer


def _available(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, _PIECE)
    except BlockingIOError:
        return b""


def _kill(pid: int) -> None:
    """A check and its process group; the process alone, before it has one."""
    try:
        os.killpg(pid, signal.SIGKILL)
    except ProcessLookupError:
        os.kill(pid, signal.SIGKILL)


def _answer(number: int, **facts: Any) -> None:
    answer = json.dumps({"number": number, **facts}).encode() + b"\n"
    while answer:
        answer = answer[os.write(_OUT, answer) :]


if __name__ == "__main__":
    die_with_parent(os.getppid())
    Runner().run()
