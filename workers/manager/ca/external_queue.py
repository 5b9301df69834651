"""Requests that an external CA is to sign: each goes by itself, so that none holds up another."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from types import TracebackType
from typing import Final, Self

from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger

log = get_logger(__name__)

_AT_ONCE: Final = 8
_FIRST_RETRY_SECONDS: Final = 0.5
_LAST_RETRY_SECONDS: Final = 10.0


class ExternalSigningQueue:
    """Works within its block. `ask` has one node's request signed, if it waits for that.

    It says whether nothing was left to do for the node; what it raises is tried again.
    """

    def __init__(self, ask: Callable[[str], Awaitable[bool]], clock: Clock, rng: Random) -> None:
        self._ask = ask
        self._clock = clock
        self._random = rng
        self._few = asyncio.Semaphore(_AT_ONCE)
        self._under_way: set[str] = set()
        self._complaint = ""

    async def __aenter__(self) -> Self:
        self._group = await asyncio.TaskGroup().__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._group.__aexit__(kind, error, traceback)

    def submit(self, node_id: str) -> None:
        """See to that node's request, and to all that follow while it is under way."""
        if node_id not in self._under_way:
            self._under_way.add(node_id)
            self._group.create_task(self._carry_through(node_id))

    async def _carry_through(self, node_id: str) -> None:
        backoff = Backoff(_FIRST_RETRY_SECONDS, _LAST_RETRY_SECONDS, self._random)
        done = False
        while not done:
            try:
                async with self._few:
                    done = await self._ask(node_id)
            except SwarmError as error:
                self._say(node_id, error)
                await self._clock.sleep(backoff.next())
            else:
                self._complaint = ""
        self._under_way.discard(node_id)  # first, so that a later request starts a new attempt

    def _say(self, node_id: str, error: SwarmError) -> None:
        """Log each reason once, since many nodes may wait for the same one."""
        if str(error) != self._complaint:
            self._complaint = str(error)
            log.warning(
                "an external CA did not sign a certificate yet",
                extra=fields(node=node_id, reason=error),
            )
