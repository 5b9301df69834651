"""Blocking calls on the paths, users and hosts that a spec names.

Such a call never returns if, for example, an NFS server is lost, and its thread cannot be
cancelled. It therefore never runs in a shared pool: each service has a few threads of its own.
"""

import asyncio
import contextlib
import itertools
import os
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from contextvars import Context, ContextVar
from dataclasses import dataclass, field
from functools import cache, partial
from queue import SimpleQueue
from typing import Any, Final, NamedTuple, TypeVar, cast
from weakref import WeakValueDictionary

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import background, time_limit, wait_any
from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.executors.errors import ExecutorError, TemporaryError
from workers.common.reconcile import Failures

STALL_SECONDS: Final = 3.0
"""How long a call may take before it is reported."""
THREADS_PER_QUEUE: Final = 4
_UNNAMED: Final = "this server's disk"
_T = TypeVar("_T")
_next_moment: Final = itertools.count().__next__


class HungPathError(ExecutorError):
    """A call did not return within its time limit. The message names the path."""


class _Result(NamedTuple):
    moment: int
    inputs: object
    value: Any


@dataclass(slots=True, eq=False)
class Call:
    """A blocking call on behalf of a task."""

    task: api.Task
    function: Callable[[], Any]
    subject: str = _UNNAMED
    """What the function is accessing now."""
    results: dict[str, _Result] = field(default_factory=dict)
    """What the calls in its queue have shared."""
    requested: int = field(default_factory=_next_moment)


Start = Callable[[Call], asyncio.Future[Any]]
_Inbox = SimpleQueue[tuple[Call, Future[Any]]]
_current: ContextVar[Call | None] = ContextVar("call", default=None)


@contextlib.contextmanager
def accessing(subject: object) -> Iterator[None]:
    """Name the path, user or host that is reported if the block hangs."""
    if (call := _current.get()) is None:
        yield
        return
    previous, call.subject = call.subject, str(subject)
    try:
        yield
    finally:
        call.subject = previous


def shared(name: str, inputs: object, look_up: Callable[[], _T]) -> _T:
    """Look something up once for all replicas that are waiting, if their inputs are equal.

    A result is never older than the call that gets it, so it reflects every earlier edit of a file.
    """
    if (call := _current.get()) is None:
        return look_up()
    known = call.results.get(name)
    if known is None or known.moment < call.requested or known.inputs != inputs:
        known = call.results[name] = _Result(_next_moment(), inputs, look_up())
    return cast("_T", known.value)


def probe(paths: Iterable[str]) -> None:
    """Return once the file system of each path has responded. Unlike stat, this uses no cache."""
    for path in paths:
        with accessing(path), contextlib.suppress(OSError, ValueError):
            os.statvfs(path)


class Threads:
    """Runs each call at once, in an idle or a new thread. None keeps the agent from exiting."""

    def __init__(self) -> None:
        self._idle: list[_Inbox] = []
        with contextlib.suppress(TemporaryError):  # A spare, in case the host runs out of PIDs.
            self._idle.append(self._spawn())

    def start(self, call: Call) -> asyncio.Future[Any]:
        outcome: Future[Any] = Future()
        (self._idle.pop() if self._idle else self._spawn()).put((call, outcome))
        return asyncio.wrap_future(outcome)

    def _spawn(self) -> _Inbox:
        inbox: _Inbox = SimpleQueue()
        try:
            threading.Thread(target=self._serve, args=[inbox], name="paths", daemon=True).start()
        except RuntimeError as error:
            raise TemporaryError(str(error)) from error
        return inbox

    def _serve(self, inbox: _Inbox) -> None:
        while True:
            Context().run(_execute, *inbox.get())
            if len(self._idle) >= THREADS_PER_QUEUE:
                return
            self._idle.append(inbox)


def _execute(call: Call, outcome: Future[Any]) -> None:
    _current.set(call)
    try:
        outcome.set_result(call.function())
    except Exception as error:  # noqa: BLE001 - raised where the call is awaited
        outcome.set_exception(error)


_process_threads: Final = cache(Threads)


class _Queue:
    """The running calls of one function for one version of a service."""

    def __init__(self) -> None:
        self.slots = asyncio.Semaphore(THREADS_PER_QUEUE)
        self.running: list[Call] = []
        self.results: dict[str, _Result] = {}

    def obstacle(self, task_id: str) -> str:
        """Return the subject of the task's own call, or else of the oldest one."""
        calls = [call for call in self.running if call.task.id == task_id] or self.running
        return calls[0].subject if calls else _UNNAMED


class PathCalls:
    """The queues of all services on a node."""

    def __init__(self, clock: Clock, start: Start | None = None) -> None:
        self.clock = clock
        self.start = start or _process_threads().start
        self._queues: WeakValueDictionary[tuple[str, int, str], _Queue] = WeakValueDictionary()

    def queue(self, task: api.Task, operation: str) -> _Queue:
        """Return a queue, which exists while it is used.

        Each version has its own, so that an update can leave a hung path. So does each operation,
        so that replicas that cannot start do not fail the health checks of the others.
        """
        key = (task.service_id or task.id, task.spec_version.index, operation)
        return self._queues.setdefault(key, _Queue())


class TaskCalls:
    """One task's blocking calls."""

    def __init__(self, node: PathCalls, task: api.Task, report: Callable[[str], None]) -> None:
        """`report` receives the status error while a call is stalled, and then an empty string."""
        self._node = node
        self._task = task
        self._report = report
        # A task that repeats a hung call must not take the threads of the other replicas.
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def run(
        self, function: Callable[..., _T], *args: Any, seconds: float | None = None
    ) -> _T:
        """Return the function's result. Raise HungPathError after `seconds`, if that is set."""
        operation = function.__qualname__
        queue = self._node.queue(self._task, operation)
        call = Call(self._task, partial(function, *args), results=queue.results)
        obstacle = partial(queue.obstacle, self._task.id)
        try:
            async with time_limit(seconds), self.reporting(obstacle):
                outcome: asyncio.Future[_T] = await self._start(call, queue, self._turns[operation])
                await wait_any([outcome])
        except TimeoutError:
            raise HungPathError(f"{obstacle()} did not respond within {seconds:g}s") from None
        return outcome.result()

    def reporting(self, obstacle: Callable[[], str]) -> AbstractAsyncContextManager[None]:
        """If the block stalls, name its obstacle in the task's status and as a node problem."""
        return background(self._report_stall(obstacle))

    def probing(self, paths: Sequence[str]) -> AbstractAsyncContextManager[None]:
        """If the block stalls while another process uses these paths, report one that hangs."""

        async def probe_later() -> None:
            await self._node.clock.sleep(STALL_SECONDS)
            with contextlib.suppress(TemporaryError):
                await self.run(probe, paths)

        return background(probe_later()) if paths else contextlib.nullcontext()

    async def _start(self, call: Call, queue: _Queue, turn: asyncio.Lock) -> asyncio.Future[Any]:
        """Start a call. It keeps its slot until it returns, even if its caller is cancelled."""
        with contextlib.ExitStack() as stack:
            for lock in (turn, queue.slots):
                await lock.acquire()
                stack.callback(lock.release)
            outcome = self._node.start(call)
            held = stack.pop_all()

        def finish(_: object) -> None:
            queue.running.remove(call)
            held.close()
            outcome.cancel()  # Marks an error as handled, because the caller may have left.

        queue.running.append(call)
        outcome.add_done_callback(finish)
        return outcome

    async def _report_stall(self, obstacle: Callable[[], str]) -> None:
        clock, service = self._node.clock, self._task.service_annotations.name
        with Failures(f"run service {service}", clock, ProblemKind.TASKS) as failures:
            try:
                while True:
                    await clock.sleep(STALL_SECONDS)
                    if subject := obstacle():
                        failures.add(TaskCondition.HUNG_PATH.text(subject))
                        self._report(failures.error)
            finally:
                if failures.error:
                    self._report("")
