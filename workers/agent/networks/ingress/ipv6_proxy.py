"""Relay the IPv6 clients of published ports to the IPv4 routing mesh.

Linux cannot translate between address families, so these connections pass through the agent, as
they pass through docker-proxy in Docker. A TPROXY rule delivers them without occupying the
published ports, and has no effect while the agent is down.
"""

import asyncio
import contextlib
import resource
import socket
from collections.abc import Coroutine, Iterable
from typing import Any, Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit, wait_readable
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.networks.ingress.plan import Plan, PortKey
from workers.common.nftables.rules import ManagedTable
from workers.common.nftables.tables import Chain, Elements, Table
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)
TABLE: Final = "swarmd-ipv6"
_IPV6_ORIGDSTADDR, _IPV6_TRANSPARENT = 74, 75
_SOCKADDR_BYTES: Final = 28
_BUFFER_BYTES: Final = 1 << 16
_UDP_IDLE_SECONDS: Final = 30.0
_RETRY_SECONDS: Final = 1.0
_MAX_FLOWS: Final = 4096
_Address = tuple[Any, ...]


class IPv6Proxy:
    """A transparent proxy for TCP and UDP. It is inactive on hosts without IPv6."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._host = ""
        self._ports: set[PortKey] = set()
        self._direct: frozenset[PortKey] = frozenset()
        self._listening_ports = (0, 0)
        self._table = ManagedTable(TABLE, "ip6")
        self._loop = ReconcileLoop(
            "publish ports on IPv6", self._reconcile, clock, kind=ProblemKind.AGENT
        )
        self._flows: set[asyncio.Task[None]] = set()
        self._udp_upstreams: dict[tuple[_Address, _Address], socket.socket] = {}
        # Each flow has two sockets, and the agent keeps half of its file descriptors.
        self._max_flows = min(_MAX_FLOWS, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)

    def update(self, plan: Plan) -> None:
        """Serve the ports that are open on all addresses and not used by another program."""
        self._host = plan.attachment.node.host  # not loopback, which a task might trust
        self._ports = {port.key for port in plan.ports if port.listen is None}
        self._ports -= plan.conflicts.foreign
        self._direct = plan.conflicts.direct
        self._loop.wake()

    async def run(self) -> None:
        """Relay connections until cancelled."""
        with contextlib.ExitStack() as stack:
            try:
                tcp = stack.enter_context(_bind(socket.SOCK_STREAM, ("::1", 0)))
                udp = stack.enter_context(_bind(socket.SOCK_DGRAM, ("::1", 0)))
            except OSError as error:
                log.info("published ports accept only IPv4 clients", extra=fields(reason=error))
                return
            tcp.listen(socket.SOMAXCONN)
            udp.setsockopt(socket.IPPROTO_IPV6, _IPV6_ORIGDSTADDR, 1)
            self._listening_ports = tcp.getsockname()[1], udp.getsockname()[1]
            async with asyncio.TaskGroup() as group:
                group.create_task(self._accept_tcp(tcp, group))
                group.create_task(self._accept_udp(udp, group))
                group.create_task(self._table.watch(self._loop.wake, self._clock))
                await self._loop.run()

    async def _reconcile(self, _is_resync: bool) -> None:
        await self._table.apply(build_table(self._ports, self._direct, *self._listening_ports))

    def _accepts(self, protocol: str, port: int) -> bool:
        return (protocol, port) in self._ports and len(self._flows) < self._max_flows

    def _start_flow(self, group: asyncio.TaskGroup, relay: Coroutine[None, None, None]) -> None:
        flow = group.create_task(relay)
        self._flows.add(flow)
        flow.add_done_callback(self._flows.discard)

    async def _accept_tcp(self, listener: socket.socket, group: asyncio.TaskGroup) -> None:
        while True:
            await wait_readable(listener.fileno())
            try:
                client, _ = listener.accept()
            except OSError as error:
                log.debug("failed to accept an IPv6 client", extra=fields(reason=error))
                await self._clock.sleep(_RETRY_SECONDS)
                continue
            port = client.getsockname()[1]
            if self._accepts("tcp", port):
                self._start_flow(group, _relay_tcp(client, (self._host, port)))
            else:
                client.close()

    async def _accept_udp(self, listener: socket.socket, group: asyncio.TaskGroup) -> None:
        """Receive the first datagrams of each flow. Later ones arrive at the flow's own socket."""
        while True:
            await wait_readable(listener.fileno())
            with contextlib.suppress(OSError):
                data, control, _, source = listener.recvmsg(
                    _BUFFER_BYTES, socket.CMSG_SPACE(_SOCKADDR_BYTES)
                )
                target = _parse_sockaddr(control[0][2], scope_id=source[3])
                if (source, target) not in self._udp_upstreams:
                    if not self._accepts("udp", target[1]):
                        continue
                    upstream = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
                    self._udp_upstreams[source, target] = upstream
                    self._start_flow(group, self._relay_udp(source, target))
                    upstream.connect((self._host, target[1]))
                self._udp_upstreams[source, target].send(data)

    async def _relay_udp(self, source: _Address, target: _Address) -> None:
        active = asyncio.Event()
        try:
            with (
                self._udp_upstreams[source, target] as upstream,
                _bind(socket.SOCK_DGRAM, target) as client,
            ):
                client.connect(source)
                async with asyncio.TaskGroup() as group:
                    group.create_task(_copy_datagrams(client, upstream, active))
                    group.create_task(_copy_datagrams(upstream, client, active))
                    while True:
                        async with time_limit(_UDP_IDLE_SECONDS):
                            await active.wait()
                        active.clear()
        except* OSError as errors:  # includes the idle timeout
            log.debug("IPv6 flow ended", extra=fields(reason=errors.exceptions[0]))
        finally:
            del self._udp_upstreams[source, target]


def build_table(
    ports: Iterable[PortKey], direct: Iterable[PortKey], tcp_port: int, udp_port: int
) -> Table:
    """Build the table that delivers the clients of `ports` to the proxy's two listeners."""
    chains = {
        "sw-clients": Chain(
            ("meta l4proto . th dport @sw-ports fib daddr type local goto sw-relay",),
            "type filter hook prerouting priority -90;",
        ),
        "sw-relay": Chain(
            (
                "meta l4proto . th dport @sw-direct socket transparent 0 accept",
                f"meta l4proto tcp tproxy to [::1]:{tcp_port}",
                f"meta l4proto udp tproxy to [::1]:{udp_port}",
            )
        ),
    }
    sets = {"sw-ports": _port_set(ports), "sw-direct": _port_set(direct)}
    return Table(TABLE, sets, chains, "ip6")


def _port_set(ports: Iterable[PortKey]) -> Elements:
    keys = {f"{protocol} . {port}" for protocol, port in ports}
    return Elements("inet_proto . inet_service", keys)


def _bind(kind: socket.SocketKind, address: _Address) -> socket.socket:
    sock = socket.socket(socket.AF_INET6, kind | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_TRANSPARENT, 1)
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    return sock


def _parse_sockaddr(data: bytes, scope_id: int) -> _Address:
    """Convert a `struct sockaddr_in6` to a socket address."""
    return socket.inet_ntop(socket.AF_INET6, data[8:24]), int.from_bytes(data[2:4]), 0, scope_id


async def _relay_tcp(client: socket.socket, target: _Address) -> None:
    try:
        with client, socket.socket() as upstream:
            for sock in (client, upstream):
                sock.setblocking(False)
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            await asyncio.get_running_loop().sock_connect(upstream, target)
            async with asyncio.TaskGroup() as group:
                group.create_task(_copy_stream(client, upstream))
                group.create_task(_copy_stream(upstream, client))
    except* OSError as errors:
        log.debug("IPv6 connection failed", extra=fields(reason=errors.exceptions[0]))


async def _copy_stream(source: socket.socket, target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while data := await loop.sock_recv(source, _BUFFER_BYTES):
        await loop.sock_sendall(target, data)
        await asyncio.sleep(0)  # neither call yields while its socket is ready
    target.shutdown(socket.SHUT_WR)


async def _copy_datagrams(
    source: socket.socket, target: socket.socket, active: asyncio.Event
) -> None:
    while True:
        await wait_readable(source.fileno())
        with contextlib.suppress(BlockingIOError):
            target.send(source.recv(_BUFFER_BYTES))
        active.set()
