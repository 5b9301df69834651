"""Questions by UDP and TCP, and their answers.

Both sockets listen on every address: which one was asked says who asks. What comes past the
redirect (redirect.py) is not let in by the kernel.
"""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Awaitable, Callable
from typing import Final, Self

from swarmd.clock import time_limit
from swarmd.logs import fields, get_logger
from workers.names.exchange import LENGTH
from workers.names.messages import LARGEST

log = get_logger(__name__)
PORT: Final = 25353
_WITH_ADDRESS: Final = 8  # IP_PKTINFO, which Python does not name
_INFO: Final = struct.Struct("=I4s4s")
_MOST_IN_A_TURN: Final = 100
_MOST_WAITING: Final = 5000  # questions by UDP
_MOST_CLIENTS: Final = 200  # by TCP
_IDLE_SECONDS: Final = 10.0

Answering = Callable[[bytes, str, str, bool], Awaitable[bytes]]
"""Packet, who asks, the address that is asked, and whether by TCP; no packet is no answer."""


class Server:
    """For an `async with` block. Tries that port first, so that clients find it again."""

    def __init__(self, answer: Answering, port: int = PORT) -> None:
        self._answer = answer
        self._wanted = port
        self._waiting: set[asyncio.Task[None]] = set()
        self._clients: set[asyncio.Task[None]] = set()
        self.port = 0

    async def __aenter__(self) -> Self:
        """Raises OSError where there is no free port."""
        try:
            self._udp, self._tcp = _bind(self._wanted)
        except OSError as error:
            log.info("another port for names", extra=fields(port=self._wanted, reason=error))
            self._udp, self._tcp = _bind(0)
        self.port = self._udp.getsockname()[1]
        asyncio.get_running_loop().add_reader(self._udp, self._receive)
        self._server = await asyncio.start_server(self._serve, sock=self._tcp)
        return self

    async def __aexit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._udp)
        self._udp.close()
        self._server.close()
        left = self._waiting | self._clients
        for task in left:
            task.cancel()
        await asyncio.gather(*left, return_exceptions=True)

    def _receive(self) -> None:
        for _ in range(_MOST_IN_A_TURN):
            try:
                packet, about, _, client = self._udp.recvmsg(LARGEST, 64)
            except OSError:  # there is no more, or the last answer had nobody to go to
                return
            info = next((data for _, kind, data in about if kind == _WITH_ADDRESS), b"")
            if len(info) == _INFO.size and len(self._waiting) < _MOST_WAITING:
                answering = self._answer_packet(packet, client, _INFO.unpack(info)[1])
                task = asyncio.create_task(answering)
                self._waiting.add(task)
                task.add_done_callback(self._waiting.discard)

    async def _answer_packet(self, packet: bytes, client: tuple[str, int], asked: bytes) -> None:
        found = await self._answer(packet, client[0], socket.inet_ntoa(asked), False)
        if found:
            from_there = [(socket.IPPROTO_IP, _WITH_ADDRESS, _INFO.pack(0, asked, bytes(4)))]
            with contextlib.suppress(OSError):  # whoever asked is gone
                self._udp.sendmsg([found], from_there, 0, client)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._clients.add(task)
        try:
            if len(self._clients) <= _MOST_CLIENTS:
                await self._answer_all(reader, writer)
        except (OSError, asyncio.IncompleteReadError):
            pass  # it hung up, or asked nothing for long
        finally:
            self._clients.discard(task)
            writer.close()

    async def _answer_all(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client, asked = writer.get_extra_info("peername"), writer.get_extra_info("sockname")
        while True:
            async with time_limit(_IDLE_SECONDS):
                (length,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
                packet = await reader.readexactly(length)
            found = await self._answer(packet, client[0], asked[0], True)
            if not found:
                return
            writer.write(LENGTH.pack(len(found)) + found)
            async with time_limit(_IDLE_SECONDS):
                await writer.drain()


def _bind(port: int) -> tuple[socket.socket, socket.socket]:
    """Both of one number; raises OSError."""
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        udp.setsockopt(socket.IPPROTO_IP, _WITH_ADDRESS, 1)
        udp.setblocking(False)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        udp.bind(("", port))
        tcp.bind(("", udp.getsockname()[1]))
    except OSError:
        udp.close()
        tcp.close()
        raise
    return udp, tcp
