"""An event loop with virtual time, which jumps to the next timer whenever it is idle.

Callbacks run in FIFO order on one thread and threads are simulated, so execution is
deterministic. Sleeping takes no real time.
"""

import asyncio
import heapq
import itertools
import sys
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, TypeVar

from workers.simulation.fakes.threads import SHARED_POOL

T = TypeVar("T")
MAX_CALLS_PER_INSTANT: Final = 100_000
_CANCEL_ROUNDS: Final = 10  # a cancelled task may wait for others during cleanup


class StuckError(Exception):
    """The simulation is deadlocked or in a busy loop."""


class _Call:
    """A minimal `asyncio.Handle` that only supports cancellation."""

    __slots__ = ("args", "callback", "context")

    def __init__(
        self, callback: Callable[..., object] | None, args: Any, context: Context | None
    ) -> None:
        self.callback = callback
        self.args = args
        self.context = context

    def cancel(self) -> None:
        self.callback, self.args = None, ()

    def cancelled(self) -> bool:
        return self.callback is None


class SimulatedTask(asyncio.Task[Any]):
    """A task that hashes by creation order instead of memory address, for reproducible sets."""

    def __init__(self, coro: Any, sequence: int, **options: Any) -> None:
        self.sequence = sequence
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self.sequence


class VirtualLoop(asyncio.AbstractEventLoop):
    """A deterministic event loop. `calls` counts the callbacks that it has run."""

    def __init__(self) -> None:
        self.calls = 0
        self.unhandled_errors: list[str] = []
        """The exceptions of tasks and callbacks that were never retrieved."""
        self._now = 0.0
        self._ready: deque[_Call] = deque()
        self._timers: list[tuple[float, int, _Call]] = []
        self._sequence = itertools.count()

    def run(self, coro: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine and return its result. Raises StuckError if it cannot progress."""
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(firstiter=None, finalizer=self._finish_generator)
        asyncio._set_running_loop(self)  # noqa: SLF001  the hook for custom event loops
        try:
            main = self.create_task(coro)
            while not main.done():
                self._run_ready()
                if not main.done():
                    self._advance_time()
            return main.result()
        finally:
            self._cancel_all()
            asyncio._set_running_loop(None)  # noqa: SLF001
            sys.set_asyncgen_hooks(*hooks)

    def time(self) -> float:
        return self._now

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> _Call:
        call = _Call(callback, args, copy_context() if context is None else context)
        self._ready.append(call)
        return call

    call_soon_threadsafe = call_soon  # type: ignore[assignment]

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> _Call:
        return self.call_at(self._now + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> _Call:
        call = _Call(callback, args, copy_context() if context is None else context)
        heapq.heappush(self._timers, (when, next(self._sequence), call))
        return call

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(
        self,
        coro: Generator[Any, None, T] | Coroutine[Any, Any, T],
        **options: Any,  # these depend on the Python version
    ) -> asyncio.Task[T]:
        return SimulatedTask(coro, next(self._sequence), loop=self, **options)

    def run_in_executor(  # type: ignore[override]
        self,
        executor: Any,
        func: Callable[..., T],
        *args: Any,
    ) -> Awaitable[T]:
        """Call the function in the current simulated pool, or else inline."""
        if executor is None and (pool := SHARED_POOL.get()):
            return pool.submit(partial(func, *args))
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # noqa: BLE001  propagated through the future
            future.set_exception(error)
        return future

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        self.unhandled_errors.append(f"{context.get('message')}: {context.get('exception')!r}")

    def _run_ready(self) -> None:
        ready, limit = self._ready, self.calls + MAX_CALLS_PER_INSTANT
        while ready:
            call = ready.popleft()
            if call.callback is None or call.context is None:
                continue
            self.calls += 1
            call.context.run(call.callback, *call.args)
            if self.calls > limit:
                raise StuckError(f"busy loop at {self._now:.3f} s: time is not advancing")

    def _advance_time(self) -> None:
        """Advance to the next active timer and queue all timers that are due."""
        timers = self._timers
        while timers and timers[0][2].callback is None:
            heapq.heappop(timers)
        if not timers:
            raise StuckError(f"deadlock at {self._now:.3f} s: no timer is pending")
        self._now = max(self._now, timers[0][0])
        while timers and timers[0][0] <= self._now:
            self._ready.append(heapq.heappop(timers)[2])

    def _cancel_all(self) -> None:
        """Cancel the remaining tasks without advancing time."""
        for _ in range(_CANCEL_ROUNDS):
            remaining = asyncio.all_tasks(self)
            if not remaining:
                return
            for task in remaining:
                task.cancel()
            self._run_ready()

    def _finish_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        # The garbage collector can also call this after the run, when no task would start.
        if asyncio._get_running_loop() is self:  # noqa: SLF001
            _ = self.create_task(_close(generator))


async def _close(generator: AsyncGenerator[Any, Any]) -> None:
    await generator.aclose()
