"""Hedged requests, for calls to etcd that are safe to repeat.

etcd silently drops a request if its Raft leader changes, which looks the same as a slow disk. A
timeout that is short enough for the first case would never let a call succeed in the second.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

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
    aborted: asyncio.Future[Any] = asyncio.ensure_future(lost.wait())
    try:
        while not lost.is_set():
            attempts.append(asyncio.ensure_future(send()))
            await asyncio.wait(
                (aborted, *attempts), timeout=delay, return_when=asyncio.FIRST_COMPLETED
            )
            if finished := [attempt for attempt in attempts if attempt.done()]:
                return finished[0].result()
            delay = max(delay, min(2 * delay, _MAX_DELAY_SECONDS))
        raise UnavailableError("the leader lease expired before etcd responded")
    finally:
        for future in (aborted, *attempts):
            future.cancel()  # on a finished attempt, this marks its exception as handled
