"""One question to an engine's gossip, and its answer."""

import asyncio
import contextlib
import secrets
from collections.abc import Sequence
from typing import Final

from swarmd.clock import time_limit
from workers.manager.gossip import messages
from workers.manager.gossip.messages import HEADER, NONCE_BYTES, Members

PORT: Final = 7946
_SECONDS: Final = 3.0


async def exchange(host: str, message: bytes, keys: Sequence[bytes]) -> Members:
    """Tell the engine those members, and hear whom it knew before.

    Raises OSError where nothing answers in time, ValueError for an answer that makes no sense.
    """
    async with time_limit(_SECONDS):
        reader, writer = await asyncio.open_connection(host, PORT)
        with contextlib.closing(writer):
            writer.write(messages.encrypt(message, keys[0], secrets.token_bytes(NONCE_BYTES)))
            await writer.drain()
            try:
                head = await reader.readexactly(HEADER.size)
                sealed = await reader.readexactly(messages.body_length(head))
            except asyncio.IncompleteReadError as error:
                raise ConnectionError("it closed the connection without an answer") from error
    # A thousand members take some milliseconds, in which the loop has other things to do.
    return await asyncio.to_thread(
        lambda: messages.parse_members(messages.decrypt(head, sealed, keys))
    )
