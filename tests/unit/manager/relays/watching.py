"""A client for the watch API."""

import asyncio
from typing import Any, Self

from swarmd import api
from swarmd.store import Store
from workers.manager.relays.watch import WatchServicer

CREATE, UPDATE, REMOVE = 1, 2, 4
ALL = CREATE | UPDATE | REMOVE
DEADLINE_SECONDS = 60


def entry(kind: str, action: int = ALL, *filters: dict[str, Any]) -> api.WatchRequest.WatchEntry:
    return api.WatchRequest.WatchEntry(kind=kind, action=action, filters=filters)


class Stream:
    """A Watch call. Entering the context consumes the initial empty message."""

    def __init__(self, store: Store, *entries: Any, **fields: Any) -> None:
        request = api.WatchRequest(entries=entries, **fields)
        self.messages = WatchServicer(store).Watch(request, None)

    async def __aenter__(self) -> Self:
        assert api.WatchMessage() == await self.next()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.messages.aclose()  # type: ignore[attr-defined]

    async def next(self) -> api.WatchMessage:
        async with asyncio.timeout(DEADLINE_SECONDS):
            return await anext(self.messages)

    async def event(self) -> api.WatchMessage.Event:
        (event,) = (await self.next()).events
        return event
