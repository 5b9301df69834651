"""Wait for the node's DNS server, which starts on demand."""

import asyncio
import contextlib
import socket
from typing import Final

from swarmd.common.concurrency import time_limit

_START_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.05


async def wait_until_ready(address: str) -> None:
    """Wait briefly until the server accepts connections. A resolver does not retry if refused."""
    with contextlib.suppress(TimeoutError):
        async with time_limit(_START_SECONDS):
            while True:
                with contextlib.suppress(OSError), socket.socket() as probe:
                    probe.setblocking(False)
                    await asyncio.get_running_loop().sock_connect(probe, (address, 53))
                    return
                await asyncio.sleep(_POLL_SECONDS)
