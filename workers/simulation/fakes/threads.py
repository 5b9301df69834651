"""Threads in virtual time.

A function runs on the event loop. If it would block, a fake raises `Blocked`. The function then
keeps its thread, even if its caller is cancelled, and is run again when it can continue.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from random import Random
from typing import Any, Final

from swarmd.common.concurrency import OwnedTasks

_CALL_SECONDS: Final = 0.001
_Job = tuple[Callable[[], Any], asyncio.Future[Any]]


class Blocked(BaseException):
    """A call does not return until an event is set. The product must not catch this."""

    def __init__(self, until: asyncio.Event) -> None:
        self.until = until


class ThreadPool:
    """The threads of one process."""

    def __init__(self, rng: Random, size: float = math.inf) -> None:
        self._rng = rng
        self._free = size
        self._queue: deque[_Job] = deque()
        self._blocked = OwnedTasks()
        self._loop = asyncio.get_running_loop()
        self._is_killed = False

    def submit(self, function: Callable[[], Any]) -> asyncio.Future[Any]:
        future = self._loop.create_future()
        self._queue.append((function, future))
        self._dispatch()
        return future

    def kill(self) -> None:
        """Run no further function, because the process has exited."""
        self._is_killed = True

    def _dispatch(self) -> None:
        while self._free and self._queue:
            if not (job := self._queue.popleft())[1].cancelled():
                self._free -= 1
                self._loop.call_later(self._rng.uniform(0, _CALL_SECONDS), self._run, job)

    def _run(self, job: _Job) -> None:
        function, future = job
        try:
            result = future.cancel() if self._is_killed else function()
        except Blocked as blocked:
            _ = self._blocked.start(self._resume(job, blocked.until))
            return
        except Exception as error:  # noqa: BLE001  propagated through the future
            if not future.done():
                future.set_exception(error)
        else:
            if not future.done():
                future.set_result(result)
        self._free += 1
        self._dispatch()

    async def _resume(self, job: _Job, event: asyncio.Event) -> None:
        await event.wait()
        self._run(job)


SHARED_POOL: Final[ContextVar[ThreadPool | None]] = ContextVar("shared pool", default=None)
"""The pool behind `asyncio.to_thread` in the current simulated process."""


class InlineExecutor(Executor):
    """A dedicated thread that is never busy."""

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(function(*args, **kwargs))
        except Exception as error:  # noqa: BLE001  propagated through the future
            future.set_exception(error)
        return future
