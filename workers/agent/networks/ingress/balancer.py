"""The control loop that keeps this node's virtual IPs in sync with the cluster."""

import asyncio
import contextlib
from collections.abc import Collection
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched, time_limit
from swarmd.system.commands import CommandError
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress import plan, virtual_ips
from workers.agent.networks.ingress.blocked_peers import BlockedPeers
from workers.agent.networks.ingress.plan import Attachment, Peer
from workers.agent.networks.ingress.virtual_ips import VirtualIP
from workers.agent.networks.view import RoutingView
from workers.common.reconcile import ReconcileLoop

_RESYNC_INTERVAL: Final = 5.0
_RETRY_INTERVAL: Final = 0.5
_SETUP_TIMEOUT: Final = 3.0


class Balancer:
    """The virtual IPs on this node's networks. They stay installed when `run` is cancelled."""

    def __init__(
        self,
        view: Watched[RoutingView],
        host: NetworkHost,
        clock: Clock,
        blocked_peers: BlockedPeers,
    ) -> None:
        self._blocked_peers = blocked_peers
        self._host = host
        self._view = view
        self._clock = clock
        self.loop = ReconcileLoop(
            "configure virtual IPs", self._reconcile, clock, resync_seconds=_RESYNC_INTERVAL
        )
        self._table = host.table(virtual_ips.TABLE)
        self._arp_table = host.table(virtual_ips.ARP_TABLE, "bridge")
        self._attachments: dict[str, Attachment] = {}
        self._installed: dict[str, VirtualIP] | None = None  # unknown after a restart
        self._containers: set[str] = set()
        self._unreachable: dict[Attachment, frozenset[str]] = {}
        self._group = asyncio.TaskGroup()
        self._probes: dict[Attachment, asyncio.Task[None]] = {}

    async def wait_installed(self, network_ids: Collection[str]) -> None:
        """Wait briefly until the virtual IPs work on networks whose bridges may be new."""
        self.loop.resync()
        with contextlib.suppress(TimeoutError):
            async with time_limit(_SETUP_TIMEOUT):
                await self.loop.sync()
                async for _ in self.loop.passes():
                    if all(network_id in self._attachments for network_id in network_ids):
                        return

    async def sync(self) -> None:
        """Wait for an attempt to install the current view, if there are any virtual IPs."""
        if self._installed:
            await self.loop.sync()

    async def run(self) -> None:
        """Reconcile until cancelled."""
        # Without records or without overlay networking, the host must stay as it is.
        async for _ in self._view:
            if (view := self._view.value).is_known and view.node_id in view.nodes:
                break
        async with self._group:
            for table in (self._table, self._arp_table):
                self._group.create_task(table.watch(self.loop.wake, self._clock))
            await self.loop.run()

    def _has_all_bridges(self) -> bool:
        found = {key: attachment.node.address for key, attachment in self._attachments.items()}
        return found == virtual_ips.node_addresses(self._view.value)

    async def _find_attachments(self) -> dict[str, Attachment]:
        expected = virtual_ips.node_addresses(self._view.value)
        addresses = await self._host.read_addresses() if expected else {}
        return {
            network_id: attachment
            for network_id, address in expected.items()
            if (attachment := plan.find_attachment(Peer("", address), addresses))
        }

    async def _reconcile(self, is_resync: bool) -> float | None:
        if is_resync := is_resync or not self._has_all_bridges():
            self._attachments = await self._find_attachments()
        self._update_probes()
        await self._install(is_resync=is_resync)
        if not self._has_all_bridges():
            return _RETRY_INTERVAL  # the overlay driver is about to create one
        return _RESYNC_INTERVAL if self._attachments else None

    async def _install(self, *, is_resync: bool) -> None:
        view = self._view.value
        unreachable = frozenset[str]().union(*self._unreachable.values())
        vips = list(virtual_ips.list_virtual_ips(view, self._attachments, unreachable))
        old, new = self._installed, {vip.address: vip for vip in vips}
        await self._enable_hairpin(view, is_resync=is_resync)
        if not vips:
            if old != new:
                await self._host.set_virtual_ips(())
            await self._table.apply(None)
            with contextlib.suppress(CommandError):  # the kernel may lack bridge filtering
                await self._arp_table.apply(None)
            self._installed = new
            return
        await self._table.apply(virtual_ips.build_table(vips, self._process_addresses(view)))
        try:
            await self._arp_table.apply(virtual_ips.build_arp_table(vips))
        finally:  # host processes and single nodes work without that table
            if is_resync or old is None or old.keys() != new.keys():
                await self._host.set_virtual_ips(vips)
            if changed := [vip for vip in vips if old is None or vip != old.get(vip.address)]:
                await self._host.delete_misdirected_flows(changed)
            self._installed = new

    def _process_addresses(self, view: RoutingView) -> dict[str, str]:
        """Map the addresses of local host processes, even draining ones, to the node's address."""
        return {
            address: attachment.node.address
            for addresses in view.processes.values()
            for network_id, address in addresses.items()
            if (attachment := self._attachments.get(network_id))
        }

    async def _enable_hairpin(self, view: RoutingView, *, is_resync: bool) -> None:
        tasks = {
            task.id
            for task in view.tasks.values()
            if task.node_id == view.node_id and not task.starting
        }
        containers = tasks - view.processes.keys()
        if containers - self._containers or (containers and is_resync):
            await self._host.enable_hairpin()
        self._containers = containers

    def _update_probes(self) -> None:
        """Run one liveness probe for each network that has other nodes."""
        needed = {
            attachment: network_id
            for network_id, attachment in self._attachments.items()
            if virtual_ips.list_peers(self._view.value, network_id)
        }
        for attachment in self._probes.keys() - needed.keys():
            self._probes.pop(attachment).cancel()
            self._unreachable.pop(attachment, None)
            self._blocked_peers.record(attachment, frozenset())
        for attachment in needed.keys() - self._probes.keys():
            probe = self._probe(needed[attachment], attachment)
            self._probes[attachment] = self._group.create_task(probe)

    async def _probe(self, network_id: str, attachment: Attachment) -> None:
        def on_change(unreachable: frozenset[str]) -> None:
            self._unreachable[attachment] = unreachable
            self._blocked_peers.record(attachment, unreachable)
            self.loop.wake()

        def peers() -> list[Peer]:
            return virtual_ips.list_peers(self._view.value, network_id)

        await self._host.probe_peers(attachment, peers, on_change, self.loop.resync, self._clock)
