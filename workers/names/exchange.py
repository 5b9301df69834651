"""One question to a name server, and its answer: as packets, by UDP and by TCP."""

import asyncio
import contextlib
import socket
import struct
from typing import Final

from swarmd.clock import time_limit
from workers.names.messages import LARGEST

LENGTH: Final = struct.Struct("!H")
"""What stands in front of each message by TCP."""
_HEADER_LENGTH: Final = 12
_IS_ANSWER: Final = 0x80


async def by_udp(server: str, port: int, asked: bytes, seconds: float) -> bytes:
    """Raises TimeoutError, and OSError where it cannot be asked."""
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    loop = asyncio.get_running_loop()
    with socket.socket(family, socket.SOCK_DGRAM) as asking:
        asking.setblocking(False)
        asking.connect((server, port))  # so that nobody else can answer
        async with time_limit(seconds):
            await loop.sock_sendall(asking, asked)
            while True:
                found = await loop.sock_recv(asking, LARGEST)
                if is_answer(found, asked):
                    return found


async def by_tcp(server: str, port: int, asked: bytes, seconds: float) -> bytes:
    """Raises TimeoutError, and OSError where it cannot be asked."""
    async with time_limit(seconds):
        reader, writer = await asyncio.open_connection(server, port)
        try:
            writer.write(LENGTH.pack(len(asked)) + asked)
            (length,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
            found = await reader.readexactly(length)
        except asyncio.IncompleteReadError as error:
            raise ConnectionResetError(f"{server} hung up") from error
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
    if not is_answer(found, asked):
        raise ConnectionResetError(f"{server} answered something else")
    return found


def is_answer(found: bytes, asked: bytes) -> bool:
    """To this very question; a refusal may leave the question out."""
    if len(found) < _HEADER_LENGTH or found[:2] != asked[:2] or not found[2] & _IS_ANSWER:
        return False
    end = asked.index(b"\0", _HEADER_LENGTH) + 5
    return (
        len(found) == _HEADER_LENGTH
        or found[_HEADER_LENGTH:end].lower() == asked[_HEADER_LENGTH:end].lower()
    )
