"""A replaceable clock for tests and simulations, and asyncio helpers for waiting and yielding."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from typing import Any, Final, Protocol, TypeVar


class Clock(Protocol):
    """A source of time. All values are in seconds."""

    def now(self) -> float:
        """Return the Unix time, for display and for timestamps that other hosts read."""

    def monotonic(self) -> float:
        """Return monotonic time, for deadlines and durations."""

    async def sleep(self, seconds: float) -> None:
        """Sleep for the given time, or until cancelled."""


class SystemClock:
    """The operating system's clock."""

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


@asynccontextmanager
async def time_limit(seconds: float | None) -> AsyncIterator[None]:
    """Apply a timeout like `asyncio.timeout`, even during the cleanup of a cancelled task.

    In that case Python 3.11.2 (Debian 12) raises CancelledError instead of TimeoutError, which
    skips the caller's timeout handling. Python 3.11.3 fixes the bug.
    """
    task = asyncio.current_task()
    assert task is not None
    cancels, limit = task.cancelling(), asyncio.timeout(seconds)  # noqa: TID251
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
    task = asyncio.get_running_loop().create_task(coroutine)
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        try:
            if before_cancel is not None:
                await before_cancel()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)  # The outcome no longer matters.
        raise
    task.result()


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
        return
    waits = (asyncio.ensure_future(event.wait()), asyncio.ensure_future(clock.sleep(seconds)))
    try:
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()


T = TypeVar("T")
BATCH_SIZE: Final = 200  # at about 20 µs per item, a batch takes a few milliseconds


async def iter_cooperatively(items: Iterable[T], batch_size: int = BATCH_SIZE) -> AsyncIterator[T]:
    """Yield each item, letting other tasks such as heartbeats run between batches.

    The collection must not change during iteration. Lists returned by a store view are safe.
    """
    for index, item in enumerate(items):
        if index and index % batch_size == 0:
            await asyncio.sleep(0)
        yield item
