"""All access of the networking control loops to their host. The simulation replaces it."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched
from swarmd.state import mirror
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dynamic_ports import DynamicPorts, PortMappings
from swarmd.state.mirror_writer import MirroredFile
from workers.agent.networks.ingress import conntrack, listeners, liveness, routes
from workers.agent.networks.ingress.ipv6_proxy import IPv6Proxy
from workers.agent.networks.ingress.plan import Attachment, Backend, Conflicts, Peer, Plan, PortKey
from workers.agent.networks.ingress.port_conflicts import ConflictDetector
from workers.agent.networks.ingress.virtual_ips import VirtualIP
from workers.agent.networks.isolation.bound_ports import BoundPorts
from workers.agent.networks.isolation.packet_filter import PacketFilter
from workers.agent.networks.overlay import link_monitor
from workers.agent.networks.overlay.firewall import DockerFirewall
from workers.agent.networks.overlay.keeper import ConnectionKeeper
from workers.agent.networks.overlay.kernel import Kernel
from workers.common.nftables.rules import ManagedTable
from workers.names import embedded


class CacheFile:
    """A file in the state directory that keeps working while the disk fails."""

    def __init__(self, path: Path, *, waits: bool) -> None:
        self.path = path
        self._file = MirroredFile(path, waits=waits)

    def exists(self) -> bool:
        # The mirror comes first, because it is deleted once the file exists.
        return mirror.read_mirror(self.path) is not None or os.path.exists(self.path)  # noqa: PTH110

    def load(self) -> bytes:
        """Return the content. Raises OSError."""
        return self._file.load()

    async def save(self, data: bytes) -> None:
        """Replace the content. A failure is logged and retried in the background."""
        await asyncio.to_thread(self._file.write, data)


class NetworkHost:
    """The real host. Methods that change it raise CommandError or OSError."""

    def __init__(self) -> None:
        self.kernel = Kernel()
        self.connection_keeper = ConnectionKeeper()
        self._conflict_detector = ConflictDetector()

    # Components that own a part of the host

    def file(self, path: Path, *, waits: bool = True) -> CacheFile:
        """Return a file. Names and routes must not wait for its sync."""
        return CacheFile(path, waits=waits)

    def table(self, name: str, family: str = "ip") -> ManagedTable:
        return ManagedTable(name, family)

    def ipv6_proxy(self, clock: Clock) -> IPv6Proxy:
        return IPv6Proxy(clock)

    def packet_filter(self, directory: Path) -> PacketFilter:
        return PacketFilter(directory)

    def bound_ports(self, *, may_have_table: bool) -> BoundPorts:
        return BoundPorts(may_have_table=may_have_table)

    def docker_firewall(self, clock: Clock) -> DockerFirewall:
        return DockerFirewall(clock)

    async def serve_dns(
        self, view: Watched[FollowResponse], clients: DnsClients, clock: Clock
    ) -> None:
        await embedded.serve(view, clients, clock)

    # Addresses and routes

    def watch_links(
        self, on_change: Callable[[], None], groups: int = link_monitor.DEVICES
    ) -> AbstractContextManager[None]:
        return link_monitor.watch_links(on_change, groups)

    async def read_addresses(self) -> dict[str, list[str]]:
        """Return the host's IPv4 addresses by interface."""
        return await routes.read_addresses()

    async def set_mesh_routes(self, plan: Plan | None) -> None:
        await (routes.install(plan) if plan else routes.remove_mesh())

    async def set_virtual_ips(self, vips: Collection[VirtualIP]) -> None:
        await routes.set_virtual_ips(vips)

    async def enable_hairpin(self) -> None:
        await routes.enable_hairpin()

    async def probe_peers(
        self,
        attachment: Attachment,
        get_peers: Callable[[], Collection[Peer]],
        on_change: Callable[[frozenset[str]], None],
        on_lost: Callable[[], None],
        clock: Clock,
    ) -> None:
        """Report the addresses of unreachable peers and the loss of the bridge, until cancelled."""
        await liveness.follow(attachment, get_peers, on_change, on_lost, clock)

    # Connections

    def protects_time_wait(self) -> bool:
        """Return whether a socket in TIME_WAIT ignores resets."""
        path = Path("/proc/sys/net/ipv4/tcp_rfc1337")
        return path.exists() and path.read_text().strip() != "0"

    async def delete_stale_flows(
        self, removed: Collection[Backend], opened_udp_ports: Collection[int]
    ) -> None:
        """Delete conntrack entries, so that the mesh's new rules apply to those flows."""
        if removed:
            await asyncio.to_thread(conntrack.delete_stale, removed)
        if opened_udp_ports:
            await asyncio.to_thread(conntrack.delete_untranslated, "udp", opened_udp_ports)

    async def delete_misdirected_flows(self, vips: Collection[VirtualIP]) -> None:
        await asyncio.to_thread(conntrack.delete_misdirected, vips)

    async def free_expired_flows(self) -> None:
        with contextlib.suppress(OSError):  # The kernel frees them later.
            await asyncio.to_thread(conntrack.free_expired)

    async def has_pending_connections(self, address: str, pid: int) -> bool:
        """Return whether a handshake with the address or an accept by the process is pending."""

        def check() -> bool:
            sockets = listeners.list_listeners("tcp", str(pid)) if pid else ()
            return any(item.backlog for item in sockets) or conntrack.count_handshakes(address) > 0

        return await asyncio.to_thread(check)

    async def has_open_flows(self, addresses: Collection[str]) -> bool:
        return await asyncio.to_thread(lambda: any(map(conntrack.count_open, addresses)))

    async def list_connections(self, addresses: Collection[str]) -> list[int]:
        return await asyncio.to_thread(conntrack.list_established, addresses)

    # Listeners

    def dynamic_ports(self, path: Path) -> PortMappings:
        """Return the ports that the executor has recorded on the node's tmpfs."""
        return DynamicPorts(path).all

    def listening_ports(self, pid: int) -> frozenset[int] | None:
        """Return the open TCP ports in a process's namespace, or None if it has exited.

        Loopback listeners are included, so that the task's error is reported without a delay.
        """
        if not Path(f"/proc/{pid}").exists():
            return None
        sockets = listeners.list_listeners("tcp", str(pid))
        return frozenset(item.port for item in sockets if item.address or item.is_loopback)

    async def task_listeners(self, task: api.Task) -> list[listeners.Listener] | None:
        """Return the listeners of a task's processes, or None if they cannot be inspected."""
        return await asyncio.to_thread(listeners.list_task_listeners, task)

    def is_held(self, listener: listeners.Listener) -> bool:
        """Return whether a task still has a listener open under the same descriptor."""
        return listener.is_held()

    async def find_conflicts(
        self, published: Mapping[PortKey, str], tasks: Sequence[tuple[api.Task, int]]
    ) -> Conflicts:
        """Classify the listeners on published ports. See `ConflictDetector.scan`."""
        return await asyncio.to_thread(self._conflict_detector.scan, published, tasks)
