"""Netlink notifications for changes to the host's devices, addresses, routes and rules."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from typing import Final

_LINKS: Final = 1 << 0
_ADDRESSES: Final = 1 << 4
_SETTINGS: Final = 1 << 23  # RTNLGRP_IPV4_NETCONF, which includes forwarding
RULES: Final = 1 << 7  # RTNLGRP_IPV4_RULE
DEVICES: Final = _LINKS | _ADDRESSES | _SETTINGS | RULES
ROUTES: Final = _ADDRESSES | 1 << 6 | 1 << 8 | 1 << 10
"""The multicast groups for IPv4 and IPv6 addresses and routes."""
_BUFFER_BYTES: Final = 1 << 16


@contextlib.contextmanager
def watch_links(on_change: Callable[[], None], groups: int = DEVICES) -> Iterator[None]:
    """Call `on_change` after each change while the block runs. Events are not parsed."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as listener:
        listener.setblocking(False)
        listener.bind((0, groups))
        loop = asyncio.get_running_loop()
        loop.add_reader(listener, _drain_events, listener, on_change)
        try:
            yield
        finally:
            loop.remove_reader(listener)


def _drain_events(listener: socket.socket, on_change: Callable[[], None]) -> None:
    """Discard pending events and call `on_change`. A buffer overflow also counts as a change."""
    with contextlib.suppress(BlockingIOError):
        while True:
            try:
                listener.recv(_BUFFER_BYTES)
            except BlockingIOError:
                raise
            except OSError:
                break
    on_change()
