"""Rings when somebody changes this host's devices, addresses or routes: netlink tells everyone."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from typing import Final

_LINKS: Final = 1 << 0
_ADDRESSES: Final = 1 << 4
DEVICES: Final = _LINKS | _ADDRESSES
ROUTES: Final = _ADDRESSES | 1 << 6 | 1 << 8 | 1 << 10
"""Addresses and routes, of IPv4 and of IPv6."""
_BYTES: Final = 1 << 16


@contextlib.contextmanager
def watch_links(ring: Callable[[], None], kinds: int = DEVICES) -> Iterator[None]:
    """Call it after each change, until the block ends. What changed is for others to look at."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as listener:
        listener.setblocking(False)
        listener.bind((0, kinds))
        loop = asyncio.get_running_loop()
        loop.add_reader(listener, _hear, listener, ring)
        try:
            yield
        finally:
            loop.remove_reader(listener)


def _hear(listener: socket.socket, ring: Callable[[], None]) -> None:
    """Some may have been lost where many came at once, which is a ring too."""
    with contextlib.suppress(BlockingIOError):
        while True:
            try:
                listener.recv(_BYTES)
            except BlockingIOError:
                raise
            except OSError:
                break
    ring()
