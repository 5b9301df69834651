"""Relay data between two stream connections."""

import asyncio
import contextlib
from typing import Final

from swarmd.common.concurrency import first_of

CHUNK_BYTES: Final = 256 * 1024
Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def relay(first: Streams, second: Streams) -> None:
    """Copy data in both directions until either side disconnects or fails, then close both."""
    with contextlib.closing(first[1]), contextlib.closing(second[1]), contextlib.suppress(OSError):
        await first_of(_copy(first[0], second[1]), _copy(second[0], first[1]))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(CHUNK_BYTES):
        writer.write(data)
        await writer.drain()
