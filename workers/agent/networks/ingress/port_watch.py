"""Report the published ports of a running task that have no usable listener.

Nothing here connects to a program. Reading a socket table takes milliseconds, so that is done only
until a listener is found. After that, one loop checks that each is still open.
"""

import asyncio
import contextlib
import json
import math
from collections.abc import Callable, Sequence
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, Watched, sleep_aligned, wait_event
from swarmd.state.task_dirs import TaskDirs, write_file
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress import loopback, readiness
from workers.agent.networks.ingress.listeners import Listener
from workers.agent.networks.isolation.bound_ports import bind_address
from workers.agent.networks.view import RoutingView

CLOSED_SECONDS: Final = 30.0
LOOPBACK_SECONDS: Final = 10.0
"""How long a replacement may listen only on loopback, as some databases do while they start."""
_CHECK_SECONDS: Final = 10.0
_MIN_INTERVAL: Final = 0.1
_MAX_INTERVAL: Final = 30.0
_MAX_CLOSED_INTERVAL: Final = 5.0
_BACKOFF_FACTOR: Final = 1.2
_QUIET_SECONDS: Final = 1.0  # Most programs listen by then, and need no report.
_ADOPTED_AGE: Final = 100.0
_MAX_START_SECONDS: Final = 600.0  # A later port is opened on demand, such as a debugger's.
_FILE: Final = "opened-ports-v1.json"


class _OpenedPorts:
    """The TCP ports that one run of a task has listened on. The next agent reads them again."""

    def __init__(self, task: api.Task, dirs: TaskDirs) -> None:
        self._path = dirs.volatile.tasks / task.id / _FILE
        self._run = f"{task.status.container.pid} {task.status.timestamp.seconds}"
        self.numbers: set[int] = set()
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError):
            self.numbers = set(json.loads(self._path.read_bytes())[self._run])

    def add(self, numbers: set[int]) -> None:
        if not numbers <= self.numbers:
            self.numbers |= numbers
            with contextlib.suppress(OSError):  # Only the next agent needs the file.
                write_file(self._path, json.dumps({self._run: sorted(self.numbers)}).encode())


class PortWatch:
    """The listeners of this node's tasks."""

    def __init__(
        self, view: Watched[RoutingView], host: NetworkHost, dirs: TaskDirs, clock: Clock
    ) -> None:
        self._view = view
        self._host = host
        self._dirs = dirs
        self._clock = clock
        self._held: dict[asyncio.Event, Sequence[Listener]] = {}
        self._added = Changes()

    async def run(self) -> None:
        """Wake the watchers whose listeners have closed, until cancelled."""
        while True:
            await self._added.wait_until(lambda: self._held)
            await sleep_aligned(self._clock, _CHECK_SECONDS)
            for closed, listeners in self._held.items():
                if not all(map(self._host.is_held, listeners)):
                    closed.set()

    async def wait_served(self, task: api.Task) -> str:
        """Wait briefly until the task serves its predecessor's TCP ports. Return any lost port."""
        deadline = self._clock.monotonic() + LOOPBACK_SECONDS
        while task.past.served_ports:
            if (listeners := await self._host.task_listeners(task)) is None:
                break
            errors = self._check_addresses(task, listeners)
            has_all = all(
                error == "" or (error is None and port.protocol != port.TCP)
                for port, error in zip(task.endpoint.ports, errors, strict=True)
                if loopback.is_owed(task, port)
            )
            if has_all or self._clock.monotonic() >= deadline:
                return _find_lost(errors)
            await self._clock.sleep(_MIN_INTERVAL)
        return ""

    async def watch(
        self,
        task: api.Task,
        report: Callable[[str], None],
        observe: Callable[[api.TaskStatus], None],
    ) -> str:
        """Report the task's error, or "", and its open ports. Return an error that fails it."""
        opened, interval = _OpenedPorts(task, self._dirs), _MIN_INTERVAL
        was_reported = TaskCondition.NOT_LISTENING.holds(task.status)
        deadline = -math.inf if was_reported else math.inf
        lost_deadline = math.inf
        # A task that is adopted may have been listening for days.
        age = min(max(0.0, self._clock.now() - times.seconds(task.status.timestamp)), _ADOPTED_AGE)
        started_at = self._clock.monotonic() - age
        while True:
            listeners = await self._host.task_listeners(task) or []
            own = [
                listener
                for port in task.endpoint.ports
                for listener in loopback.find_listeners(task, port, listeners)
            ]
            numbers = {item.port for item in own if item.protocol == "tcp"}
            now = self._clock.monotonic()
            errors = self._check_addresses(task, own)
            observed = api.TaskStatus(
                served_ports=[
                    loopback.port_name(port)
                    for port, error in zip(task.endpoint.ports, errors, strict=True)
                    if error == ""
                ]
            )
            if numbers and not opened.numbers and now - started_at < _MAX_START_SECONDS:
                observed.listen_seconds = max(_MIN_INTERVAL, now - started_at)
            task.status.served_ports[:] = {*task.status.served_ports, *observed.served_ports}
            observe(observed)
            opened.add(numbers)
            closed = await self._find_closed(task, opened.numbers - numbers)
            deadline = min(deadline, now + CLOSED_SECONDS) if closed else math.inf
            if now >= deadline:
                error = TaskCondition.NOT_LISTENING.text(min(closed))
            else:
                error = "" if opened.numbers else await self._check_start(task, now - started_at)
            lost = _find_lost(errors)
            lost_deadline = min(lost_deadline, now + LOOPBACK_SECONDS) if lost else math.inf
            if now >= lost_deadline:
                return lost
            report(next(filter(None, (lost, error, *errors)), ""))
            limit = _MAX_CLOSED_INTERVAL if closed or error else _MAX_INTERVAL
            interval = min(interval, limit, lost_deadline - now)
            is_settled = all(item == "" for item in errors)
            has_closed = await self._wait(own, None if is_settled else interval)
            interval = _MIN_INTERVAL if has_closed else interval * _BACKOFF_FACTOR

    async def _check_start(self, task: api.Task, age: float) -> str:
        """Return the error of a run that has not listened yet, if an earlier run has."""
        allowed = readiness.allowed_seconds(task)
        if not allowed or age < _QUIET_SECONDS:
            return ""
        tcp = [port for port in task.endpoint.ports if port.protocol == port.TCP]
        expected = {loopback.target_port(task, port) for port in tcp}
        if not expected or await self._find_closed(task, expected) != expected:
            return ""
        is_late = age >= allowed or TaskCondition.NOT_LISTENING.holds(task.status)
        condition = TaskCondition.NOT_LISTENING if is_late else TaskCondition.AWAITS_LISTENER
        return condition.text(min(expected))

    def _check_addresses(self, task: api.Task, listeners: Sequence[Listener]) -> list[str | None]:
        service = self._view.value.services.get(task.service_id)
        return [
            loopback.check_port(task, port, bind_address(task, port, service), listeners)
            for port in task.endpoint.ports
        ]

    async def _find_closed(self, task: api.Task, candidates: set[int]) -> set[int]:
        """Return the ports without any listener. That of a daemon may not seem to be the task's."""
        if not candidates:
            return set()
        listening = await asyncio.to_thread(self._host.listening_ports, task.status.container.pid)
        return set() if listening is None else candidates - listening

    async def _wait(self, listeners: Sequence[Listener], seconds: float | None) -> bool:
        """Wait for this time at most, and return whether one of the listeners has closed."""
        closed = asyncio.Event()
        self._held[closed] = listeners
        self._added.notify()
        try:
            await wait_event(closed, self._clock, seconds)
        finally:
            del self._held[closed]
        return closed.is_set()


def _find_lost(errors: Sequence[str | None]) -> str:
    return next(filter(TaskCondition.LOST_PORT.is_text, filter(None, errors)), "")
