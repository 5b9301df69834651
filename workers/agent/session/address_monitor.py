"""Detect when the host loses the source address of its manager connection.

The connection gets no error in that case. It would stay open until a heartbeat times out, up to ten
seconds later.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import NoReturn

from swarmd.errors import SwarmError
from swarmd.rpc.sockets import is_local_address, source_host
from workers.agent.networks.overlay.link_monitor import ROUTES, watch_links
from workers.agent.session.session import first_error


class AddressChangedError(SwarmError):
    """The host no longer has the IP address that the connection was made from."""


@contextlib.asynccontextmanager
async def watch_address(manager: str) -> AsyncIterator[None]:
    """Interrupt the block with AddressChangedError if the source address is replaced.

    Connect inside the block. Otherwise, the address may already differ from the connection's.
    """
    source = await asyncio.to_thread(source_host, manager)
    try:
        async with asyncio.TaskGroup() as group:
            monitor = group.create_task(_raise_on_change(source, manager))
            yield
            monitor.cancel()
    except BaseExceptionGroup as failures:
        raise first_error(failures) from None


async def _raise_on_change(source: str, manager: str) -> NoReturn:
    changed = asyncio.Event()
    with watch_links(changed.set, ROUTES):
        while not await asyncio.to_thread(_has_changed, source, manager):
            await changed.wait()
            changed.clear()
    raise AddressChangedError


def _has_changed(source: str, manager: str) -> bool:
    """Return whether `source` is gone and another address has a route to the manager."""
    return not is_local_address(source) and source_host(manager) not in {"", source}
