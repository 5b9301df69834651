"""Hedged requests, for calls to etcd that are safe to repeat.

etcd silently drops a request if its Raft leader changes, which looks the same as a slow disk. A
timeout that is short enough for the first case would never let a call succeed in the second.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from swarmd.common.concurrency import OwnedTasks, cancel_and_wait, wait_any
from swarmd.errors import UnavailableError

T = TypeVar("T")
MIN_DELAY_SECONDS: Final = 0.3
_MAX_DELAY_SECONDS: Final = 1.0
ATTEMPT_TIMEOUT_SECONDS: Final = 15.0


async def hedge(
    send: Callable[[], Awaitable[T]], lost: asyncio.Event, delay: float = MIN_DELAY_SECONDS
) -> T:
    """Return the first outcome of `send`, which is repeated at intervals of at least `delay`.

    Earlier attempts keep running. Raise UnavailableError if the `lost` event is set first.
    """
    attempts: list[asyncio.Future[T]] = []
    owned = OwnedTasks()
    aborted: asyncio.Future[Any] = owned.start(lost.wait())
    try:
        while not lost.is_set():
            attempts.append(owned.start(send()))
            await wait_any((aborted, *attempts), delay)
            if finished := [attempt for attempt in attempts if attempt.done()]:
                return finished[0].result()
            delay = max(delay, min(2 * delay, _MAX_DELAY_SECONDS))
        raise UnavailableError("the leader lease expired before etcd responded")
    finally:
        await cancel_and_wait(aborted, *attempts)
