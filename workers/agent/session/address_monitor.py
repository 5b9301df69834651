"""Notices that this host has lost the address from which it speaks to its manager.

Nobody tells the connection: what it sends goes nowhere, and only a heartbeat that is not answered
would end it, up to ten seconds later.
"""

import asyncio

from swarmd.rpc.sockets import is_local_address, source_host
from workers.agent.networks.overlay.link_monitor import ROUTES, watch_links


async def wait_address_change(manager: str) -> None:
    """Return once this host reaches HOST:PORT from another address, and has lost that of now."""
    own, changed = await asyncio.to_thread(source_host, manager), asyncio.Event()
    with watch_links(changed.set, ROUTES):
        while not await asyncio.to_thread(_has_moved, own, manager):
            await changed.wait()
            changed.clear()


def _has_moved(own: str, manager: str) -> bool:
    return bool(own) and not is_local_address(own) and bool(source_host(manager))
