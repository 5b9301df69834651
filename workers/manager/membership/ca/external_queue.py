"""Concurrent signing by external CAs, so that one failing request does not block others."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from types import TracebackType
from typing import Final, Self

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError

log = get_logger(__name__)

_MAX_CONCURRENT: Final = 8
_MIN_RETRY_SECONDS: Final = 0.5
_MAX_RETRY_SECONDS: Final = 10.0


class ExternalSigningQueue:
    """A context manager that processes signing requests in the background.

    `sign` signs a node's pending request and returns True if there was none. It is retried with
    backoff if it raises SwarmError.
    """

    def __init__(self, sign: Callable[[str], Awaitable[bool]], clock: Clock, rng: Random) -> None:
        self._sign = sign
        self._clock = clock
        self._rng = rng
        self._semaphore = asyncio.Semaphore(_MAX_CONCURRENT)
        self._in_progress: set[str] = set()
        self._last_error = ""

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
        """Process the node's request, and any that the node sends in the meantime."""
        if node_id not in self._in_progress:
            self._in_progress.add(node_id)
            self._group.create_task(self._sign_with_retry(node_id))

    async def _sign_with_retry(self, node_id: str) -> None:
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        finished = False
        while not finished:
            try:
                async with self._semaphore:
                    finished = await self._sign(node_id)
            except SwarmError as error:
                self._log_error(node_id, error)
                await self._clock.sleep(backoff.next())
            else:
                self._last_error = ""
        self._in_progress.discard(node_id)  # a later request starts a new task

    def _log_error(self, node_id: str, error: SwarmError) -> None:
        """Log an error unless it repeats the last one, since it may affect many nodes."""
        if str(error) != self._last_error:
            self._last_error = str(error)
            log.warning(
                "external CA failed to sign a certificate; retrying",
                extra=fields(node=node_id, reason=error),
            )
