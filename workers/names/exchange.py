"""Send a query to an upstream DNS server over UDP or TCP."""

import asyncio
import contextlib
import socket
import struct
from typing import Final

from swarmd.common.concurrency import time_limit, wait_readable
from workers.names.messages import MAX_TCP_BYTES, read_name

LENGTH: Final = struct.Struct("!H")
"""The length prefix of a message over TCP."""
_HEADER_LENGTH: Final = 12
_QR_FLAG: Final = 0x80
_RETRANSMIT_SECONDS: Final = 1.0


async def query_udp(server: str, port: int, query: bytes, seconds: float) -> bytes:
    """Send a query over UDP and return the response. Raises TimeoutError or OSError."""
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as udp:
        udp.setblocking(False)
        udp.connect((server, port))  # accept responses from this server only
        # Retransmit on the same socket, so that a slow response to the first packet still counts.
        interval = _RETRANSMIT_SECONDS
        while seconds > 0:
            udp.send(query)
            with contextlib.suppress(TimeoutError):
                async with time_limit(min(interval, seconds)):
                    return await _receive(udp, query)
            seconds -= interval
            interval *= 2
    raise TimeoutError(f"no response from {server}")


async def _receive(udp: socket.socket, query: bytes) -> bytes:
    while True:
        await wait_readable(udp.fileno())
        with contextlib.suppress(BlockingIOError):
            if is_response_to(response := udp.recv(MAX_TCP_BYTES), query):
                return response


async def query_tcp(server: str, port: int, query: bytes, seconds: float) -> bytes:
    """Send a query over TCP and return the response. Raises TimeoutError or OSError."""
    async with time_limit(seconds):
        reader, writer = await asyncio.open_connection(server, port)
        try:
            writer.write(LENGTH.pack(len(query)) + query)
            (length,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
            response = await reader.readexactly(length)
        except asyncio.IncompleteReadError as error:
            raise ConnectionResetError(f"{server} closed the connection") from error
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
    if not is_response_to(response, query):
        raise ConnectionResetError(f"response from {server} does not match the query")
    return response


def is_response_to(response: bytes, query: bytes) -> bool:
    """Return whether a response matches the query. An error response may omit the question."""
    if len(response) < _HEADER_LENGTH or response[:2] != query[:2] or not response[2] & _QR_FLAG:
        return False
    if not has_question(response):
        return True
    _, end = read_name(query, _HEADER_LENGTH)
    name, type_and_class = slice(_HEADER_LENGTH, end), slice(end, end + 4)
    return (
        response[name].lower() == query[name].lower()
        and response[type_and_class] == query[type_and_class]
    )


def has_question(response: bytes) -> bool:
    return len(response) > _HEADER_LENGTH and any(response[4:6])
