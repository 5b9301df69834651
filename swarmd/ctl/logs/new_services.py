"""Notice the services that a name gains while `logs --follow` runs."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final, NoReturn

from grpc import aio

from swarmd import api
from swarmd.common.concurrency import background, first_of
from swarmd.ctl.client import programs
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all
from swarmd.errors import SwarmError

_PAUSE_SECONDS: Final = 0.3  # combines the services of one deployment
_RETRY_SECONDS: Final = 1.0


async def follow(
    control: Control,
    names: Sequence[str],
    known: Collection[str],
    show: Callable[[set[str]], Awaitable[object]],
) -> None:
    """Run `show` with the IDs of the new services, and again whenever there are more."""
    created, shown = asyncio.Event(), set[str]()

    async def find_more() -> None:
        while True:
            await created.wait()
            await asyncio.sleep(_PAUSE_SECONDS)
            created.clear()
            with contextlib.suppress(aio.AioRpcError, SwarmError):  # the watch then starts again
                if (found := await _match(control, names) - {*known}) - shown:
                    shown.clear()
                    shown.update(found)
                    return

    async with background(_watch(control, created)):
        await find_more()
        while True:
            await first_of(show({*shown}), find_more())


async def _watch(control: Control, created: asyncio.Event) -> NoReturn:
    request = api.WatchRequest()
    request.entries.add(kind="service", action=api.WatchActionKind.WATCH_ACTION_CREATE)
    while True:
        with contextlib.suppress(aio.AioRpcError):
            async for _ in control.watch.Watch(request):  # its first message is a confirmation
                created.set()
        await asyncio.sleep(_RETRY_SECONDS)


async def _match(control: Control, names: Sequence[str]) -> set[str]:
    if not names:
        return {service.id for service in await list_all(control, "service")}
    matches = [await programs.find(control, name, accepts_all=True) for name in names]
    return {item.id for match in matches if match and not match.replica for item in match.services}
