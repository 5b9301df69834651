"""Questions by UDP and TCP, and their answers.

Both sockets listen on every address: which one was asked says who asks. What comes past the
redirect (redirect.py) is not let in by the kernel.
"""

import asyncio
import contextlib
import socket
import struct
from typing import Final, Self

from swarmd.clock import time_limit
from swarmd.logs import fields, get_logger
from workers.budgets import ConnectionTable, Limit, OverBudgetError, Slot
from workers.names.exchange import LENGTH
from workers.names.messages import MAX_QUERY_BYTES
from workers.names.resolver import Resolver

log = get_logger(__name__)
PORT: Final = 25353
_WITH_ADDRESS: Final = 8  # IP_PKTINFO, which Python does not name
_INFO: Final = struct.Struct("=I4s4s")
_MOST_IN_A_TURN: Final = 100
TCP_CONNECTIONS: Final = Limit("DNS connections", per_client=128, total=512)
_MAX_PIPELINED_QUERIES: Final = 64
_MAX_UNSENT_BYTES: Final = 64 << 10
_RECEIVE_BUFFER_BYTES: Final = 8 << 10
_IDLE_SECONDS: Final = 10.0


class Server:
    """For an `async with` block. Tries that port first, so that clients find it again."""

    def __init__(self, desk: Resolver, port: int = PORT) -> None:
        self._desk = desk
        self._connections = ConnectionTable(TCP_CONNECTIONS)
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
        self._server = await asyncio.start_server(
            self._serve, sock=self._tcp, limit=MAX_QUERY_BYTES
        )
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
                packet, about, _, client = self._udp.recvmsg(MAX_QUERY_BYTES + 1, 64)
            except OSError:  # there is no more, or the last answer had nobody to go to
                return
            info = next((data for _, kind, data in about if kind == _WITH_ADDRESS), b"")
            if len(info) == _INFO.size:  # only forwarded queries wait, and those have a budget
                answering = self._answer_packet(packet, client, _INFO.unpack(info)[1])
                task = asyncio.create_task(answering)
                self._waiting.add(task)
                task.add_done_callback(self._waiting.discard)

    async def _answer_packet(self, packet: bytes, client: tuple[str, int], asked: bytes) -> None:
        found = await self._desk.answer(packet, client[0], socket.inet_ntoa(asked), False)
        if found:
            from_there = [(socket.IPPROTO_IP, _WITH_ADDRESS, _INFO.pack(0, asked, bytes(4)))]
            with contextlib.suppress(OSError):  # whoever asked is gone
                self._udp.sendmsg([found], from_there, 0, client)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        with contextlib.ExitStack() as cleanup:
            self._clients.add(task)
            cleanup.callback(self._clients.discard, task)
            cleanup.callback(_abort, writer)
            # Python 3.11 logs a traceback if a connection handler ends by cancellation.
            with contextlib.suppress(OSError, OverBudgetError, asyncio.CancelledError):
                tcp = writer.get_extra_info("socket")
                addresses = tcp.getpeername()[0], tcp.getsockname()[0]
                slot = self._connections.add(self._desk.identify(*addresses), task.cancel)
                cleanup.callback(self._connections.discard, slot)
                await self._answer_all(reader, writer, addresses, slot)
                writer.close()
                async with time_limit(_IDLE_SECONDS):
                    await writer.wait_closed()

    async def _answer_all(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        addresses: tuple[str, str],
        slot: Slot,
    ) -> None:
        """Answer pipelined queries concurrently, in any order (RFC 7766, section 6.2.1.1)."""
        pending: set[asyncio.Task[None]] = set()

        async def respond(packet: bytes) -> None:
            response = await self._desk.answer(packet, *addresses, True)
            if not response or writer.transport.get_write_buffer_size() > _MAX_UNSENT_BYTES:
                writer.transport.abort()
            elif not writer.is_closing():
                writer.write(LENGTH.pack(len(response)) + response)

        def finished(task: asyncio.Task[None]) -> None:
            pending.discard(task)
            slot.busy = bool(pending)

        async with asyncio.TaskGroup() as group:
            while packet := await _next_query(reader, writer):
                slot.busy = True
                task = group.create_task(respond(packet))
                pending.add(task)
                task.add_done_callback(finished)
                await asyncio.sleep(0)  # let other clients run between buffered queries
                if len(pending) >= _MAX_PIPELINED_QUERIES:
                    await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)


def _abort(writer: asyncio.StreamWriter) -> None:
    # Python 3.11 raises if a transport is aborted after it has flushed and closed.
    if not writer.is_closing() or writer.transport.get_write_buffer_size():
        writer.transport.abort()


async def _next_query(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
    """Return the next query, or b"" after end of input, a timeout or an oversized query."""
    with contextlib.suppress(OSError, asyncio.IncompleteReadError):
        async with time_limit(_IDLE_SECONDS):
            await writer.drain()
            (length,) = LENGTH.unpack(await reader.readexactly(LENGTH.size))
            if length <= MAX_QUERY_BYTES:
                return await reader.readexactly(length)
    return b""


def _bind(port: int) -> tuple[socket.socket, socket.socket]:
    """Both of one number; raises OSError."""
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        udp.setsockopt(socket.IPPROTO_IP, _WITH_ADDRESS, 1)
        udp.setblocking(False)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        udp.bind(("", port))
        tcp.bind(("", udp.getsockname()[1]))
    except OSError:
        udp.close()
        tcp.close()
        raise
    return udp, tcp
