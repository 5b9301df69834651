"""The agent's cache of the program states in supervisord.

The agent fetches changes whenever the plugin sends a notification. It also polls, so a lost
notification only delays an update by a few seconds.
"""

import asyncio
import contextlib
import os
import socket
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final

from swarmd.api import tasks
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned, time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.system import libc
from workers.agent.common.problems import Problems
from workers.agent.executors.errors import GoneError, RejectedError, TemporaryError
from workers.agent.executors.supervisor.messages import (
    Changes,
    HeldSocket,
    HostInfo,
    PluginInfo,
    ProgramSettings,
    ProgramStatus,
)
from workers.agent.executors.supervisor.rpc import (
    HungError,
    OutdatedPluginError,
    SupervisorClient,
    UnreachableError,
)

log = get_logger(__name__)

_POLL_SECONDS: Final = 10.0
_CONNECT_TIMEOUT: Final = 20.0
_MAX_STUCK_LISTED: Final = 2
_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 5.0
_FAILURES_BEFORE_PROBLEM: Final = 4  # A new supervisord needs a moment before it responds.


class Notifications:
    """The events that make the agent fetch changes before its next poll."""

    @contextlib.contextmanager
    def watch_exit(self, pid: int, changed: asyncio.Event) -> Iterator[None]:
        """Set the event when supervisord exits, which it cannot report itself."""
        try:
            descriptor = libc.pidfd_open(pid)
        except OSError:  # Already exited, or no pidfds. The next poll detects the exit.
            yield
            return
        loop = asyncio.get_running_loop()

        def on_exit() -> None:
            loop.remove_reader(descriptor)
            changed.set()

        loop.add_reader(descriptor, on_exit)
        try:
            yield
        finally:
            loop.remove_reader(descriptor)
            os.close(descriptor)

    @contextlib.contextmanager
    def listen(self, path: Path, changed: asyncio.Event) -> Iterator[None]:
        """Set the event for each datagram at the path. If that fails, polling remains."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as receiver:
            try:
                path.unlink(missing_ok=True)
                receiver.bind(str(path))
            except OSError as error:
                log.warning(
                    "cannot listen for task changes", extra=fields(socket=path, reason=error)
                )
            loop = asyncio.get_running_loop()
            loop.add_reader(receiver, _drain_notifications, receiver, changed)
            try:
                yield
            finally:
                loop.remove_reader(receiver)  # Do not unlink: the next agent may have bound it.


class Link:
    """The connection to one supervisord, and the states of its programs."""

    def __init__(
        self,
        connect: Callable[[], Awaitable[SupervisorClient]],
        notify_path: Path,
        clock: Clock,
        rng: Random,
        *,
        problems: Problems,
        describe_hang: Callable[[], str],
        notifications: Notifications,
    ) -> None:
        self._problems = problems
        self._describe_hang = describe_hang
        self._notifications = notifications
        self._connect = connect
        self._notify_path = notify_path
        self._clock = clock
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._client: SupervisorClient | None = None
        self._connected = asyncio.Event()
        self._is_known = asyncio.Event()  # connected, hung, or refused for its plugin
        self._changed = asyncio.Event()
        self._boot = ""
        self._sequence = 0
        self._programs: dict[str, ProgramStatus] = {}
        self._waiters: dict[str, list[asyncio.Future[None]]] = {}
        self.info: HostInfo | None = None
        self.plugin = PluginInfo("", frozenset())
        self.sockets: list[HeldSocket] = []

    @property
    def url(self) -> str:
        return self._client.url if self._client else ""

    async def run(self) -> None:
        """Keep the cache up to date until cancelled, reconnecting as needed."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._poll_periodically())
            with self._notifications.listen(self._notify_path, self._changed):
                while True:
                    try:
                        await self._run_connection()
                    except TemporaryError as error:
                        self._handle_failure(error)
                    await self._clock.sleep(self._backoff.next())

    async def is_available(self) -> bool:
        """Wait for a connection, unless none can be expected, and return whether there is one.

        A node that waited in vain could count as down, and its programs would start elsewhere too.
        """
        with contextlib.suppress(TimeoutError):
            async with time_limit(_CONNECT_TIMEOUT):
                await self._is_known.wait()
        return self._connected.is_set()

    async def wait_connected(self) -> SupervisorClient:
        """Wait for a connection and return its client. Raise TemporaryError on timeout."""
        if not self._connected.is_set():
            await self._wait_connected()
        assert self._client is not None
        return self._client

    async def _wait_connected(self) -> None:
        try:
            async with time_limit(_CONNECT_TIMEOUT):
                await self._connected.wait()
        except TimeoutError as error:
            raise TemporaryError("timed out connecting to the supervisord for tasks") from error

    async def add(self, settings: ProgramSettings) -> None:
        """Add a program unless it already exists.

        Raise RejectedError if the running plugin is too old for its settings.
        """
        client = await self.wait_connected()
        if missing := settings.unsupported_fields(self.plugin.settings):
            raise RejectedError(
                f"{', '.join(missing)}: not supported by swarmd's supervisord, which still runs"
                f" the plugin of swarmd {self.plugin.version}; run `swarmd stop --tasks` and then"
                " `swarmd start` to update it (this restarts the node's tasks)"
            )
        await client.add(settings)
        namespec = f"{settings.group}:{settings.name}"
        initial = ProgramStatus(id=settings.id, namespec=namespec, state="STOPPED")
        self._programs.setdefault(settings.id, initial)

    async def remove(self, task_id: str) -> None:
        client = await self.wait_connected()
        await client.remove(task_id)
        self._programs.pop(task_id, None)

    async def release_id(self, task_id: str) -> None:
        """Remove a program that is not running, and return once its ID can be added again."""
        await self.remove(task_id)
        # The plugin drops a program in its next loop iteration, and reports it until then.
        await (await self.wait_connected()).info()
        self._programs.pop(task_id, None)

    async def is_shutting_down(self) -> bool:
        """Return whether the supervisord that reported the current states is exiting or gone."""
        boot, client = self._boot, await self.wait_connected()
        try:
            return await client.is_shutting_down(boot)
        except UnreachableError:
            return True

    async def status(self, task_id: str) -> ProgramStatus | None:
        """Return the task's cached status, or None if supervisord does not have the task."""
        await self.wait_connected()
        return self._programs.get(task_id)

    async def programs(self) -> list[ProgramStatus]:
        """Return all programs. Raise TemporaryError if disconnected."""
        await self.wait_connected()
        return list(self._programs.values())

    async def running(self) -> list[ProgramStatus]:
        """Return the programs that have a process. Raise TemporaryError if disconnected."""
        return [status for status in await self.programs() if status.pid and not status.ended]

    async def wait(self, task_id: str, until: Callable[[ProgramStatus], bool]) -> ProgramStatus:
        """Return the task's status once it satisfies `until`. Raise GoneError if it vanishes."""
        while True:
            status = await self.status(task_id)
            if status is None:
                raise GoneError(tasks.engine_lost_message(task_id))
            if until(status):
                return status
            await self._next_change(task_id)

    def _handle_failure(self, error: TemporaryError) -> None:
        self._connected.clear()
        if is_lasting := isinstance(error, OutdatedPluginError | HungError):
            self._is_known.set()
        else:
            self._is_known.clear()
        if isinstance(error, HungError):  # Only once in the log, which supervisord does not read.
            self._problems.set(ProblemKind.PROCESSES, self._describe_hang())
            return
        if is_lasting or self._backoff.failures >= _FAILURES_BEFORE_PROBLEM:
            self._problems.set(ProblemKind.PROCESSES, f"cannot start host processes: {error}")
        log.warning("supervisord for tasks is unreachable", extra=fields(reason=str(error)))

    async def _run_connection(self) -> None:
        self._client = client = await self._connect()
        try:
            self.info, self.plugin = await client.info(), await client.plugin()
            with self._notifications.watch_exit(self.info.pid, self._changed):
                await self._sync(client)
        finally:
            client.close()

    async def _sync(self, client: SupervisorClient) -> None:
        while True:
            self._changed.clear()
            self._apply(await client.changes(self._boot, self._sequence, str(self._notify_path)))
            if not self._connected.is_set():
                extra = fields(url=client.url, plugin=self.plugin.version)
                log.info("connected to supervisord", extra=extra)
            self._connected.set()
            self._is_known.set()
            self._backoff.reset()
            await self._changed.wait()

    def _apply(self, changes: Changes) -> None:
        self._problems.set(ProblemKind.PROCESSES, changes.shortage)
        self._problems.set(ProblemKind.STUCK, "; ".join(changes.stuck[:_MAX_STUCK_LISTED]))
        self.sockets = changes.sockets
        touched = [status.id for status in changes.programs]
        if changes.whole:
            touched += list(self._waiters)
            self._programs.clear()
        self._boot, self._sequence = changes.boot, changes.number
        self._programs |= {status.id: status for status in changes.programs}
        for task_id in touched:
            for waiter in self._waiters.get(task_id, ()):
                if not waiter.done():
                    waiter.set_result(None)

    async def _next_change(self, task_id: str) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiters = self._waiters.setdefault(task_id, [])
        waiters.append(waiter)
        try:
            await waiter
        finally:
            waiters.remove(waiter)
            if not waiters:
                self._waiters.pop(task_id, None)

    async def _poll_periodically(self) -> None:
        while True:
            await sleep_aligned(self._clock, _POLL_SECONDS)
            self._changed.set()


def _drain_notifications(receiver: socket.socket, changed: asyncio.Event) -> None:
    with contextlib.suppress(BlockingIOError):
        while True:
            receiver.recv(16)
            changed.set()
