"""Structured concurrency: every task has an owner that cancels it and waits for it.

Use `asyncio.TaskGroup` to wait for all tasks, `first_of` to wait for the first, `background` to run
one during a block, and `OwnedTasks` for tasks that outlive the call that starts them.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine, Iterable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from typing import Any, Final, Generic, Self, TypeVar

from swarmd.common.clock import Clock

T = TypeVar("T")
F = TypeVar("F", bound=asyncio.Future[Any])
BATCH_SIZE: Final = 200  # at about 20 µs per item, a batch takes a few milliseconds


async def first_of(*awaitables: Awaitable[T]) -> T:
    """Return the first result or raise the first error, after the others have been cancelled.

    If several finish together, the earliest argument wins. The others' errors are discarded.
    """
    tasks = [asyncio.ensure_future(awaitable) for awaitable in awaitables]
    try:
        return (await wait_any(tasks))[0].result()
    finally:
        await cancel_and_wait(*tasks)


@asynccontextmanager
async def background(coroutine: Coroutine[Any, Any, object]) -> AsyncIterator[None]:
    """Run a coroutine during the block. Its error interrupts the block and is raised unchanged.

    A generator must not yield inside the block, or its consumer would be interrupted instead.
    """
    owner, task = asyncio.current_task(), asyncio.create_task(coroutine)
    assert owner is not None
    cancels, is_open, has_interrupted = owner.cancelling(), True, False

    def interrupt(_: object) -> None:
        nonlocal has_interrupted
        if is_open and not task.cancelled() and task.exception():
            has_interrupted = owner.cancel()

    task.add_done_callback(interrupt)
    try:
        yield
    except asyncio.CancelledError:
        if not has_interrupted or owner.cancelling() > cancels + 1:
            raise
    finally:
        is_open = False
        if has_interrupted:
            owner.uncancel()
        await cancel_and_wait(task)
    if not task.cancelled():
        task.result()


class OwnedTasks:
    """Tasks that run until they finish or their owner closes the set.

    A failure interrupts nothing. It is raised where the task is awaited, or else logged by asyncio.
    """

    def __init__(self) -> None:
        self._running: dict[asyncio.Task[Any], None] = {}  # ordered, so simulations are repeatable

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __len__(self) -> int:
        return len(self._running)

    def start(self, awaitable: Awaitable[T], *, name: str = "") -> asyncio.Task[T]:
        task = asyncio.ensure_future(awaitable)
        if name:
            task.set_name(name)
        self._running[task] = None
        task.add_done_callback(self._running.pop)
        return task

    async def join(self, seconds: float | None = None) -> None:
        """Wait until the tasks that are running now have finished, or for at most `seconds`."""
        if self._running:
            await asyncio.wait(self._running, timeout=seconds)

    async def close(self) -> None:
        """Cancel the running tasks and wait for them. The set can then be used again."""
        await cancel_and_wait(*self._running)


async def wait_any(tasks: Collection[F], seconds: float | None = None) -> list[F]:
    """Wait until a task has finished, or for at most `seconds`, and return the finished tasks.

    No task is cancelled, even if the caller is.
    """
    await asyncio.wait(tasks, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
    return [task for task in tasks if task.done()]


async def cancel_and_wait(*tasks: asyncio.Future[Any]) -> None:
    """Cancel the tasks, wait for their cleanup, and discard their outcomes."""
    # On a finished task, cancel() marks its exception as handled.
    if running := [task for task in tasks if task.cancel()]:
        await asyncio.gather(*running, return_exceptions=True)


class Changes:
    """Notifications that some state has changed, for any number of watchers."""

    def __init__(self) -> None:
        self.next = asyncio.Event()
        """The event that the next change sets. Take it before reading the state."""

    def notify(self) -> None:
        self.next.set()
        self.next = asyncio.Event()

    async def wait_until(self, condition: Callable[[], object]) -> None:
        while not condition():
            await self.next.wait()

    async def __aiter__(self) -> AsyncIterator[None]:
        """Yield immediately, and then after each change. Changes between two steps are combined."""
        while True:
            changed = self.next
            yield
            await changed.wait()


class Watched(Changes, Generic[T]):
    """An immutable value that notifies its watchers when it is replaced by a different one."""

    def __init__(self, value: T) -> None:
        super().__init__()
        self._value = value

    @property
    def value(self) -> T:
        return self._value

    def set(self, value: T) -> None:
        if value != self._value:
            self._value = value
            self.notify()


@asynccontextmanager
async def time_limit(seconds: float | None) -> AsyncIterator[None]:
    """Apply a timeout like `asyncio.timeout`, even during the cleanup of a cancelled task.

    In that case Python 3.11.2 (Debian 12) raises CancelledError instead of TimeoutError, which
    skips the caller's timeout handling. Python 3.11.3 fixes the bug.
    """
    task = asyncio.current_task()
    assert task is not None
    cancels, limit = task.cancelling(), asyncio.timeout(seconds)
    try:
        async with limit:
            yield
    except asyncio.CancelledError as error:
        if limit.expired() and task.cancelling() <= cancels:
            raise TimeoutError from error
        raise


async def run_in_task(
    coroutine: Coroutine[Any, Any, None],
    before_cancel: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Run a coroutine in a separate task so that it cannot swallow the caller's cancellation.

    A TaskGroup that fails while it is being cancelled raises only the failure. Use this function in
    every loop that handles such a failure and continues, or the loop may never end.
    """
    task = asyncio.create_task(coroutine)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        try:
            if before_cancel is not None:
                await before_cancel()
        finally:
            await cancel_and_wait(task)
        raise
    task.result()


async def run_in_daemon_thread(call: Callable[[], T]) -> T:
    """Run a blocking call in a daemon thread. asyncio would wait for its own threads on exit."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:  # noqa: BLE001 - re-raised in the awaiting task
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)


async def sleep_aligned(clock: Clock, period: float) -> None:
    """Sleep until the next multiple of the period, so that periodic work shares one wake-up.

    All processes of a host have the same monotonic clock. Use multiples of two seconds.
    """
    remaining = period - clock.monotonic() % period
    await clock.sleep(remaining if remaining > period / 100 else remaining + period)


async def wait_readable(descriptor: int) -> None:
    """Wait until the descriptor is readable. Cancellation loses no data."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)


async def wait_event(event: asyncio.Event, clock: Clock, seconds: float | None) -> None:
    """Wait until the event is set or the timeout expires. None means no timeout."""
    if seconds is None or event.is_set():
        await event.wait()
    else:
        await first_of(event.wait(), clock.sleep(seconds))


async def iter_cooperatively(items: Iterable[T], batch_size: int = BATCH_SIZE) -> AsyncIterator[T]:
    """Yield each item, letting other tasks such as heartbeats run between batches.

    The collection must not change during iteration. Lists returned by a store view are safe.
    """
    for index, item in enumerate(items):
        if index and index % batch_size == 0:
            await asyncio.sleep(0)
        yield item
