"""Detect when the host loses the source address of its manager connection.

The connection gets no error in that case. It would stay open until a heartbeat times out, up to ten
seconds later.
"""

import asyncio

from swarmd.rpc.sockets import is_local_address, source_host
from workers.agent.networks.overlay.link_monitor import ROUTES, watch_links


async def wait_address_change(manager: str) -> None:
    """Wait until the current source address is gone and another one can reach the manager."""
    source, changed = await asyncio.to_thread(source_host, manager), asyncio.Event()
    with watch_links(changed.set, ROUTES):
        while not await asyncio.to_thread(_has_changed, source, manager):
            await changed.wait()
            changed.clear()


def _has_changed(source: str, manager: str) -> bool:
    return bool(source) and not is_local_address(source) and bool(source_host(manager))
