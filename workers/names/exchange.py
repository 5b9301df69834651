"""One question to a name server, and its answer: as packets, by UDP and by TCP."""

import asyncio
import contextlib
import socket
import struct
from typing import Final

from swarmd.clock import time_limit, wait_readable
from workers.names.messages import MAX_TCP_BYTES, read_name

LENGTH: Final = struct.Struct("!H")
"""What stands in front of each message by TCP."""
_HEADER_LENGTH: Final = 12
_IS_ANSWER: Final = 0x80
_RETRANSMIT_SECONDS: Final = 1.0


async def query_udp(server: str, port: int, asked: bytes, seconds: float) -> bytes:
    """Raises TimeoutError, and OSError where it cannot be asked."""
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as asking:
        asking.setblocking(False)
        asking.connect((server, port))  # so that nobody else can answer
        # Retransmit on the same socket, so that a slow response to the first packet still counts.
        interval = _RETRANSMIT_SECONDS
        while seconds > 0:
            asking.send(asked)
            with contextlib.suppress(TimeoutError):
                async with time_limit(min(interval, seconds)):
                    return await _receive(asking, asked)
            seconds -= interval
            interval *= 2
    raise TimeoutError(f"no response from {server}")


async def _receive(udp: socket.socket, query: bytes) -> bytes:
    while True:
        await wait_readable(udp.fileno())
        with contextlib.suppress(BlockingIOError):
            if is_response_to(response := udp.recv(MAX_TCP_BYTES), query):
                return response


async def query_tcp(server: str, port: int, asked: bytes, seconds: float) -> bytes:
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
    if not is_response_to(found, asked):
        raise ConnectionResetError(f"{server} answered something else")
    return found


def is_response_to(found: bytes, asked: bytes) -> bool:
    """To this very question; a refusal may leave the question out."""
    if len(found) < _HEADER_LENGTH or found[:2] != asked[:2] or not found[2] & _IS_ANSWER:
        return False
    if not has_question(found):
        return True
    _, end = read_name(asked, _HEADER_LENGTH)
    name, type_and_class = slice(_HEADER_LENGTH, end), slice(end, end + 4)
    return (
        found[name].lower() == asked[name].lower()
        and found[type_and_class] == asked[type_and_class]
    )


def has_question(response: bytes) -> bool:
    return len(response) > _HEADER_LENGTH and any(response[4:6])
