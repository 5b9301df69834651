"""Time behind one protocol, so that tests and simulations bring their own.

Long work in batches: between them the event loop serves others and sends heartbeats.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Final, Protocol, TypeVar


class Clock(Protocol):
    """All times are in seconds, as floats."""

    def now(self) -> float:
        """Wall time since the Unix epoch: for what people and other hosts read."""

    def monotonic(self) -> float:
        """Time that only goes forward: for deadlines and durations."""

    async def sleep(self, seconds: float) -> None:
        """Return after `seconds`; ends at once when cancelled."""


class SystemClock:
    """This host's clocks."""

    def now(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


@asynccontextmanager
async def time_limit(seconds: float | None) -> AsyncIterator[None]:
    """`asyncio.timeout` that also works while a cancelled task cleans up.

    There, Debian 12's Python 3.11.2 raises CancelledError in the place of TimeoutError, and what
    was to happen after the timeout, such as a kill, is skipped. 3.11.3 mends that.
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


async def wait_readable(descriptor: int) -> None:
    """Return once there is something to read or accept. Nothing is lost if this is cancelled."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(descriptor, readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(descriptor)


async def wait_event(event: asyncio.Event, clock: Clock, seconds: float | None) -> None:
    """Return once the event is set, or after `seconds`; None waits for the event alone."""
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
BATCH_SIZE: Final = 200  # at some 20 µs for each, others wait for milliseconds


async def iter_cooperatively(items: Iterable[T], batch_size: int = BATCH_SIZE) -> AsyncIterator[T]:
    """Each item; between every `most` of them the event loop runs.

    What is iterated must not change meanwhile: a list that a view gave does not.
    """
    for number, one in enumerate(items):
        if number and number % batch_size == 0:
            await asyncio.sleep(0)
        yield one
