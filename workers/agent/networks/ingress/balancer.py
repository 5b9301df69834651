"""The control loop that keeps this node's virtual IPs in sync with the cluster."""

import asyncio
import contextlib
from collections.abc import Callable, Collection
from typing import Final

from swarmd.clock import Clock, run_in_task, time_limit, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress import conntrack, liveness, plan, rollback, routes, virtual_ips
from workers.agent.networks.ingress.plan import Attachment, LocalState, Peer
from workers.agent.networks.ingress.rules import ManagedTable
from workers.agent.networks.ingress.virtual_ips import VirtualIP
from workers.agent.session.session import first_error

log = get_logger(__name__)
_RESYNC_INTERVAL: Final = 5.0
_RETRY_INTERVAL: Final = 0.5
_SETUP_TIMEOUT: Final = 3.0


class Balancer:
    """The virtual IPs on this node's networks. They stay installed when `run` is cancelled."""

    def __init__(
        self,
        node_id: str,
        discovery: Discovery,
        local_state: Callable[[], LocalState],
        clock: Clock,
    ) -> None:
        self._node_id = node_id
        self._discovery = discovery
        self._local_state = local_state
        self._clock = clock
        self.error = ""
        """The last error that prevented the rules from being installed."""
        self._attachments: dict[str, Attachment] = {}
        self._installed: dict[str, VirtualIP] | None = None  # unknown after a restart
        self._containers: set[str] = set()
        self._unreachable: dict[Attachment, frozenset[str]] = {}
        self._next_resync = 0.0
        self._wakeup = asyncio.Event()
        self._next_pass = asyncio.Event()

    def refresh(self) -> None:
        """Request a reconciliation."""
        self._wakeup.set()

    async def wait_installed(self, network_ids: Collection[str]) -> None:
        """Wait briefly until the virtual IPs work on networks whose bridges may be new."""
        self._next_resync = 0.0
        self.refresh()
        with contextlib.suppress(TimeoutError):
            async with time_limit(_SETUP_TIMEOUT):
                await self._next_pass.wait()
                while not all(network_id in self._attachments for network_id in network_ids):
                    await self._next_pass.wait()

    async def run(self) -> None:
        """Reconcile until cancelled. Errors are logged and retried."""
        async for _ in self._discovery.changes():
            if self._node_id in self._discovery.nodes:
                break  # a node without overlay networking must not change the host
        try:
            while True:
                try:
                    await run_in_task(self._maintain())
                except* (SwarmError, OSError) as errors:
                    self._report(first_error(errors))
                await self._clock.sleep(_RESYNC_INTERVAL)
        finally:
            if rollback.is_pending():
                await routes.remove_for_rollback()

    def _report(self, error: BaseException) -> None:
        if str(error) != self.error:
            log.warning("failed to configure virtual IPs", extra=fields(reason=error))
        self.error = str(error)

    async def _maintain(self) -> None:
        with (
            contextlib.closing(ManagedTable(virtual_ips.TABLE)) as table,
            contextlib.closing(ManagedTable(virtual_ips.ARP_TABLE, "bridge")) as arp_table,
        ):
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_rules(table))
                group.create_task(self._watch_rules(arp_table))
                probes: dict[Attachment, asyncio.Task[None]] = {}
                while True:
                    self._wakeup.clear()
                    finished, self._next_pass = self._next_pass, asyncio.Event()
                    try:
                        await self._reconcile(table, arp_table)
                        self.error = ""
                    except (SwarmError, OSError) as error:
                        self._report(error)
                        self._next_resync = 0.0
                    finished.set()
                    self._update_probes(group, probes)
                    await wait_event(self._wakeup, self._clock, self._idle_seconds())

    def _idle_seconds(self) -> float | None:
        if not self._has_all_bridges():
            return _RETRY_INTERVAL  # the overlay driver is about to create one
        return _RESYNC_INTERVAL if self._attachments or self.error else None

    def _has_all_bridges(self) -> bool:
        found = {key: attachment.node.address for key, attachment in self._attachments.items()}
        return found == virtual_ips.node_addresses(self._discovery, self._node_id)

    async def _find_attachments(self) -> dict[str, Attachment]:
        expected = virtual_ips.node_addresses(self._discovery, self._node_id)
        addresses = await routes.read_addresses() if expected else {}
        return {
            network_id: attachment
            for network_id, address in expected.items()
            if (attachment := plan.find_attachment(Peer("", address), addresses))
        }

    async def _reconcile(self, table: ManagedTable, arp_table: ManagedTable) -> None:
        now = self._clock.monotonic()
        is_resync = now >= self._next_resync or not self._has_all_bridges()
        if is_resync:
            self._next_resync = now + _RESYNC_INTERVAL
            self._attachments = await self._find_attachments()
        local = self._local_state()
        unreachable = frozenset[str]().union(*self._unreachable.values())
        vips = list(
            virtual_ips.list_virtual_ips(self._discovery, self._attachments, local, unreachable)
        )
        old, new = self._installed, {vip.address: vip for vip in vips}
        await self._enable_hairpin(local, is_resync=is_resync)
        if not vips:
            if old != new or table.modified_by or arp_table.modified_by:
                await routes.set_virtual_ips(())
                await table.remove()
                await arp_table.remove()
            self._installed = new
            return
        await table.apply(virtual_ips.build_table(vips, self._process_addresses(local)))
        try:
            await arp_table.apply(virtual_ips.build_arp_table(vips))
        finally:  # host processes and single nodes work without that table
            if is_resync or old is None or old.keys() != new.keys():
                await routes.set_virtual_ips(vips)
            if changed := [vip for vip in vips if old is None or vip != old.get(vip.address)]:
                await asyncio.to_thread(conntrack.delete_misdirected, changed)
            self._installed = new

    def _process_addresses(self, local: LocalState) -> dict[str, str]:
        """Map the addresses of local host processes, even draining ones, to the node's address."""
        return {
            address: attachment.node.address
            for network_id, address in local.process_addresses
            if (attachment := self._attachments.get(network_id))
        }

    async def _enable_hairpin(self, local: LocalState, *, is_resync: bool) -> None:
        tasks = {
            task.id for task in self._discovery.tasks.values() if task.node_id == local.node_id
        }
        containers = tasks - local.processes
        if containers - self._containers or (containers and is_resync):
            await routes.enable_hairpin()
        self._containers = containers

    def _update_probes(
        self, group: asyncio.TaskGroup, probes: dict[Attachment, asyncio.Task[None]]
    ) -> None:
        """Run one liveness probe for each network that has other nodes."""
        needed = {
            attachment: network_id
            for network_id, attachment in self._attachments.items()
            if virtual_ips.list_peers(self._discovery, self._node_id, network_id)
        }
        for attachment in probes.keys() - needed.keys():
            probes.pop(attachment).cancel()
            self._unreachable.pop(attachment, None)
        for attachment in needed.keys() - probes.keys():
            probes[attachment] = group.create_task(self._probe(needed[attachment], attachment))

    async def _probe(self, network_id: str, attachment: Attachment) -> None:
        def on_change(unreachable: frozenset[str]) -> None:
            self._unreachable[attachment] = unreachable
            self.refresh()

        def peers() -> list[Peer]:
            return virtual_ips.list_peers(self._discovery, self._node_id, network_id)

        while True:
            with contextlib.suppress(OSError):  # the bridge was deleted, along with its routes
                await liveness.watch(
                    attachment.device, attachment.node, peers, on_change, self._clock
                )
            await self._clock.sleep(_RETRY_INTERVAL)
            self._next_resync = 0.0
            self.refresh()

    async def _watch_rules(self, table: ManagedTable) -> None:
        while True:
            await table.wait_modified()
            self.refresh()
            await self._clock.sleep(_RETRY_INTERVAL)  # in case the other program keeps reverting
