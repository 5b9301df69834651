"""The UDP and TCP listeners of the DNS server.

Both sockets listen on all addresses, because the destination address helps to identify the client.
The rules in `redirect` drop packets that are sent to this port directly.
"""

import asyncio
import contextlib
import errno
import socket
import struct
from typing import Final, Self

from swarmd.common.concurrency import OwnedTasks, cancel_and_wait, time_limit, wait_any
from swarmd.common.logs import fields, get_logger
from workers.common.budgets import ConnectionTable, Limit, OverBudgetError, Slot
from workers.names.exchange import LENGTH
from workers.names.messages import MAX_QUERY_BYTES
from workers.names.resolver import Resolver
from workers.names.shared_address import SHARED_ADDRESS, SharedAddress

log = get_logger(__name__)
PORT: Final = 25353
_IP_PKTINFO: Final = 8  # not defined by the socket module
_PKTINFO: Final = struct.Struct("=I4s4s")
_MAX_BIND_ATTEMPTS: Final = 100
_MAX_PACKETS_PER_READ: Final = 100
TCP_CONNECTIONS: Final = Limit("DNS connections", per_client=128, total=512)
_MAX_PIPELINED_QUERIES: Final = 64
_MAX_UNSENT_BYTES: Final = 64 << 10
_RECEIVE_BUFFER_BYTES: Final = 8 << 10
_IDLE_SECONDS: Final = 10.0
_FINISH_SECONDS: Final = 0.5

Sockets = tuple[socket.socket, socket.socket]
"""A UDP socket and a TCP socket on the same port."""


class Server:
    """A DNS server for `async with`. It prefers a fixed port, so redirects survive a restart."""

    def __init__(
        self,
        resolver: Resolver,
        port: int = PORT,
        shared_address: SharedAddress | None = None,
        sockets: Sockets | None = None,
    ) -> None:
        self._inherited = sockets
        self._shared_address = shared_address
        self._resolver = resolver
        self._connections = ConnectionTable(TCP_CONNECTIONS)
        self._preferred_port = port
        self._udp_queries = OwnedTasks()
        self._tcp_clients: set[asyncio.Task[None]] = set()
        self.port = 0

    @property
    def sockets(self) -> Sockets:
        return self._udp, self._tcp

    async def __aenter__(self) -> Self:
        """Start listening. Raises OSError if no port is available."""
        self._udp, self._tcp = self._inherited or _bind_any(self._preferred_port)
        self._udp.setblocking(False)
        self.port = self._udp.getsockname()[1]
        asyncio.get_running_loop().add_reader(self._udp, self._receive)
        self._server = await asyncio.start_server(
            self._serve, sock=self._tcp, limit=MAX_QUERY_BYTES
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._udp)
        self._server.close()
        await self._udp_queries.join(_FINISH_SECONDS)  # clients would wait for seconds to retry
        self._udp.close()
        await self._udp_queries.close()
        await cancel_and_wait(*self._tcp_clients)
        await self._resolver.close()

    def _receive(self) -> None:
        for _ in range(_MAX_PACKETS_PER_READ):
            try:
                packet, ancillary, _, client = self._udp.recvmsg(MAX_QUERY_BYTES + 1, 64)
            except OSError:  # no more packets, or an ICMP error for an earlier response
                return
            info = next((data for _, kind, data in ancillary if kind == _IP_PKTINFO), b"")
            if len(info) == _PKTINFO.size:  # only forwarded queries wait, and those have a budget
                handler = self._answer_packet(packet, client, _PKTINFO.unpack(info)[1])
                _ = self._udp_queries.start(handler)

    async def _answer_packet(
        self, packet: bytes, client: tuple[str, int], destination: bytes
    ) -> None:
        addresses = self._addresses(socket.IPPROTO_UDP, client, socket.inet_ntoa(destination))
        response = await self._resolver.answer(packet, *addresses, False)
        if response:
            source = [(socket.IPPROTO_IP, _IP_PKTINFO, _PKTINFO.pack(0, destination, bytes(4)))]
            with contextlib.suppress(OSError):  # the client is unreachable
                self._udp.sendmsg([response], source, 0, client)

    def _addresses(
        self, protocol: int, client: tuple[str, int], destination: str
    ) -> tuple[str, str]:
        """Return the source and destination addresses that identify a client."""
        if destination == SHARED_ADDRESS and self._shared_address:
            return client[0], self._shared_address.translate(protocol, client)
        return client[0], destination

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        with contextlib.ExitStack() as cleanup:
            self._tcp_clients.add(task)
            cleanup.callback(self._tcp_clients.discard, task)
            cleanup.callback(_abort, writer)
            # Python 3.11 logs a traceback if a connection handler ends by cancellation.
            with contextlib.suppress(OSError, OverBudgetError, asyncio.CancelledError):
                tcp = writer.get_extra_info("socket")
                addresses = self._addresses(
                    socket.IPPROTO_TCP, tcp.getpeername(), tcp.getsockname()[0]
                )
                slot = self._connections.add(self._resolver.identify(*addresses), task.cancel)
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
            response = await self._resolver.answer(packet, *addresses, True)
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
                    await wait_any(pending)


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


def _bind_any(preferred_port: int) -> Sockets:
    """Bind both sockets to the preferred port, or else to a random port. Raises OSError."""
    try:
        return _bind(preferred_port)
    except OSError as error:
        log.info(
            "DNS port is unavailable; using a random port",
            extra=fields(port=preferred_port, reason=error),
        )
    for _ in range(_MAX_BIND_ATTEMPTS):
        try:
            return _bind(0)
        except OSError as error:
            # The kernel chooses a port that is free for TCP, but it may be in use for UDP.
            if error.errno != errno.EADDRINUSE:
                raise
    raise OSError(
        errno.EADDRINUSE,
        "cannot find a port for the DNS server that is free for both TCP and UDP."
        f" Stop the program that uses port {preferred_port}",
    )


def _bind(port: int) -> Sockets:
    """Bind a UDP socket and a TCP socket to the same port. Raises OSError."""
    udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    tcp = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        udp.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
        tcp.bind(("", port))  # first, because a busy host uses far more TCP ports than UDP ports
        udp.bind(("", tcp.getsockname()[1]))
    except OSError:
        udp.close()
        tcp.close()
        raise
    return udp, tcp
