"""A push/pull exchange with the gossip port of a Docker Engine."""

import asyncio
import contextlib
import secrets
from collections.abc import Sequence
from typing import Final

from swarmd.concurrency import time_limit
from workers.manager.gossip import messages
from workers.manager.gossip.messages import HEADER, NONCE_BYTES, Members

PORT: Final = 7946
_TIMEOUT_SECONDS: Final = 3.0


async def exchange(host: str, message: bytes, keys: Sequence[bytes]) -> Members:
    """Send a member list to an engine and return the list that it had before.

    Raises OSError on a connection failure or timeout, and ValueError for an invalid response.
    """
    async with time_limit(_TIMEOUT_SECONDS):
        reader, writer = await asyncio.open_connection(host, PORT)
        with contextlib.closing(writer):
            writer.write(messages.encrypt(message, keys[0], secrets.token_bytes(NONCE_BYTES)))
            await writer.drain()
            try:
                header = await reader.readexactly(HEADER.size)
                body = await reader.readexactly(messages.body_length(header))
            except asyncio.IncompleteReadError as error:
                raise ConnectionError("connection closed without a response") from error
    # Parsing a thousand members would block the event loop for several milliseconds.
    return await asyncio.to_thread(
        lambda: messages.parse_members(messages.decrypt(header, body, keys))
    )
