"""The control loop that keeps the routing mesh rules in sync with the cluster.

Errors are logged and retried. Open connections and the last installed rules are not affected.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.api.networking import endpoints
from swarmd.api.scheduling.engines import EngineKind, engine_of
from swarmd.api.tasks import is_wanted_job
from swarmd.clock import Clock, run_in_task, time_limit, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress import conntrack, liveness, plan, readiness, routes, ruleset
from workers.agent.networks.ingress.balancer import Balancer
from workers.agent.networks.ingress.drain import (
    has_dns,
    wait_dns_expired,
    wait_drained,
    wait_replacement_listed,
)
from workers.agent.networks.ingress.ipv6_proxy import IPv6Proxy
from workers.agent.networks.ingress.plan import (
    Attachment,
    Backend,
    Conflicts,
    LocalState,
    Peer,
    Plan,
    PublishedPort,
)
from workers.agent.networks.ingress.port_conflicts import ConflictDetector
from workers.agent.networks.ingress.readiness import ReadinessTracker, TaskPort
from workers.agent.networks.ingress.rules import ManagedTable
from workers.agent.session.session import first_error
from workers.agent.tasks import task_steps
from workers.agent.tasks.task_manager import TrafficRouter

log = get_logger(__name__)
_RESYNC_INTERVAL: Final = 5.0
_RESTORE_INTERVAL: Final = 0.5
_DRAIN_TIMEOUT: Final = 3.0
_DEVICE_POLL_INTERVAL: Final = 0.2
_READINESS_POLL_INTERVAL: Final = 0.05

LocalTasks = Callable[[], Iterable[tuple[api.Task, api.TaskStatus]]]


class RoutingMesh(TrafficRouter):
    """This node's published ports and virtual IPs. They stay installed if `run` is cancelled."""

    def __init__(self, node_id: str, discovery: Discovery, clock: Clock) -> None:
        self._node_id = node_id
        self._discovery = discovery
        self._tasks: LocalTasks = tuple
        self._clock = clock
        self._conflict_detector = ConflictDetector()
        self._readiness = ReadinessTracker(clock)
        self._unready: set[TaskPort] = set()
        self._balancer = Balancer(node_id, discovery, self._local_state, clock)
        self._ipv6_proxy = IPv6Proxy(clock)
        self._error = ""
        self._draining: set[str] = set()
        self._unreachable: frozenset[str] = frozenset()
        self._probe_targets: tuple[Peer, ...] = ()
        self._ports: tuple[PublishedPort, ...] = ()
        self._dead_nodes: set[str] = set()
        self._addresses: Mapping[str, Sequence[str]] = {}
        self._is_installed = False
        self._peers: tuple[Peer, ...] = ()
        self._needs_resync = True  # also check for changes made by other programs
        self._conflicts = Conflicts()
        self._wakeup = asyncio.Event()
        self._requested_generation = self._applied_generation = 0
        self._applied = asyncio.Event()

    @property
    def unavailable_reason(self) -> str:
        """The last error that prevented the rules from being installed, for `swarmd status`."""
        return self._error or self._balancer.error

    @property
    def port_conflicts(self) -> str:
        """A description of the published ports that other programs on this host are using."""
        return self._conflict_detector.summary

    async def changes(self) -> AsyncIterator[None]:
        """Yield immediately, and then after each attempt to install the rules."""
        while True:
            applied = self._applied
            yield
            await applied.wait()

    async def run(self, tasks: LocalTasks) -> None:
        self._tasks = tasks
        async with asyncio.TaskGroup() as group:
            group.create_task(self._balancer.run())
            group.create_task(self._watch_discovery())
            group.create_task(self._resync_periodically())
            while True:
                try:
                    await run_in_task(self._maintain())
                except Exception as error:
                    is_expected = isinstance(error, SwarmError | OSError)
                    if str(error) != self._error:
                        log.warning(
                            "failed to configure the routing mesh",
                            extra=fields(reason=error, retry_seconds=_RESYNC_INTERVAL),
                            exc_info=None if is_expected else error,
                        )
                    self._error = str(error)
                    self._mark_applied(self._requested_generation)
                    await self._clock.sleep(_RESYNC_INTERVAL)

    def refresh(self) -> None:
        """Request a reconciliation, for example because a local task has exited."""
        self._requested_generation += 1
        self._wakeup.set()
        self._balancer.refresh()

    async def prepare(self, task: api.Task) -> None:
        if network_ids := [item.network.id for item in task.networks if has_dns(item.network)]:
            await self._balancer.wait_installed(network_ids)

    async def wait_listening(self, task: api.Task) -> None:
        await readiness.wait_listening(task, self._discovery, self._clock)

    async def drain(self, task: api.Task) -> None:
        """Stop routing new connections to a task, and wait for pending ones to be accepted.

        Returns immediately if the task has neither published ports nor a DNS name.
        """
        await wait_replacement_listed(task, self._discovery)
        address = _ingress_address(task) if self._is_installed else ""
        if address or task.id in self._discovery.tasks:
            self._draining.add(task.id)
            self.refresh()
        await wait_dns_expired(task, self._discovery, self._clock)
        if address:
            await self._wait_drained(task, address)

    async def _wait_drained(self, task: api.Task, address: str) -> None:
        with contextlib.suppress(TimeoutError):
            async with time_limit(_DRAIN_TIMEOUT):
                await self._wait_applied(self._requested_generation)
                pid = next((pid for local, pid in self._processes() if local.id == task.id), 0)
                await wait_drained(address, pid, self._clock)

    async def _wait_applied(self, generation: int) -> None:
        while self._applied_generation < generation:
            await self._applied.wait()

    async def _watch_discovery(self) -> None:
        async for _ in self._discovery.changes():
            self.refresh()

    async def _resync_periodically(self) -> None:
        while True:
            await self._clock.sleep(_RESYNC_INTERVAL)
            self._needs_resync = True
            self.refresh()
            while not (self._is_installed or self._discovery.services or self.unavailable_reason):
                await self._applied.wait()

    async def _maintain(self) -> None:
        """Keep the rules installed whenever this node is attached to the ingress network."""
        table = ManagedTable(ruleset.NAME)
        try:
            while True:
                attachment = await self._find_attachment()
                if attachment is None:
                    await self._uninstall(table)
                    await self._wait_attachment()
                else:
                    await self._run_attached(attachment, table)
        finally:
            table.close()

    async def _find_attachment(self) -> Attachment | None:
        node = plan.list_peers(self._discovery).get(self._node_id)
        if node is None:
            return None
        self._addresses = await routes.read_addresses()
        return plan.find_attachment(node, self._addresses)

    async def _wait_attachment(self) -> None:
        """Wait for a change. Poll if the overlay driver is about to create the ingress bridge."""
        is_member = self._node_id in plan.list_peers(self._discovery)
        if is_member and plan.is_used(self._discovery):
            await self._clock.sleep(_DEVICE_POLL_INTERVAL)
        else:
            await self._wakeup.wait()
            self._wakeup.clear()

    async def _uninstall(self, table: ManagedTable) -> None:
        if self._is_installed:
            await routes.remove_mesh()
            await table.remove()
            self._ports, self._is_installed = (), False
        self._mark_applied(self._requested_generation)

    async def _run_attached(self, attachment: Attachment, table: ManagedTable) -> None:
        try:
            await run_in_task(self._reconcile_loop(attachment, table))
        except BaseExceptionGroup as failures:
            if attachment == await self._find_attachment():
                raise first_error(failures) from None
            # The bridge was removed while in use, which is normal after the last service goes.

    async def _reconcile_loop(self, attachment: Attachment, table: ManagedTable) -> None:
        async with asyncio.TaskGroup() as group:
            watchers = [
                group.create_task(self._ipv6_proxy.run()),
                group.create_task(self._watch_nodes(attachment)),
                group.create_task(self._watch_rules(table)),
            ]
            while not self._needs_resync or attachment == await self._find_attachment():
                generation = self._requested_generation
                self._wakeup.clear()
                await self._reconcile(attachment, table)
                self._mark_applied(generation)
                await wait_event(
                    self._wakeup, self._clock, _READINESS_POLL_INTERVAL if self._unready else None
                )
            for watcher in watchers:
                watcher.cancel()

    def _mark_applied(self, generation: int) -> None:
        self._applied_generation = max(self._applied_generation, generation)
        self._applied.set()
        self._applied = asyncio.Event()

    async def _reconcile(self, attachment: Attachment, table: ManagedTable) -> None:
        self._unready = self._readiness.unready_ports(
            ((task.id, pid) for task, pid in self._processes()),
            plan.tcp_ports(self._discovery, self._node_id),
        )
        published = await self._list_ports()
        all_peers = plan.list_peers(self._discovery)
        others = (peer for node_id, peer in all_peers.items() if node_id != self._node_id)
        peers = tuple(sorted(others, key=lambda peer: peer.address))
        targets = plan.forwarding_targets(published)
        self._probe_targets = tuple(peer for peer in peers if peer.address in targets)
        ports = plan.exclude_unreachable(published, self._unreachable)
        desired = Plan(
            attachment=attachment,
            peers=peers,
            ports=ports,
            conflicts=self._conflicts,
        )
        if peers != self._peers or self._needs_resync:
            await routes.install(desired)
            self._peers = peers
        self._needs_resync = False
        table.read_events()
        if table.modified_by:
            log.warning(
                "routing mesh rules were modified by another program; restoring them",
                extra=fields(by=table.modified_by),
            )
        await table.apply(ruleset.build_table(desired))
        self._ipv6_proxy.update(desired)
        self._error, self._is_installed = "", True
        old_ports, self._ports = self._ports, ports
        await asyncio.to_thread(_flush_conntrack, old_ports, ports, self._find_newly_dead(peers))

    async def _list_ports(self) -> tuple[PublishedPort, ...]:
        """Return the ports that need rules. Scan for conflicts if one has opened or closed."""
        local, contested = self._local_state(), self._conflicts.contested
        ports = plan.list_published_ports(self._discovery, local, contested)
        if not self._needs_resync and _served(ports) == _served(self._ports):
            return ports
        self._conflicts = await asyncio.to_thread(
            self._conflict_detector.scan, plan.port_owners(self._discovery), list(self._processes())
        )
        return plan.list_published_ports(self._discovery, local, self._conflicts.contested)

    def _local_state(self) -> LocalState:
        tasks = list(self._tasks())
        local_ids = {task.id for task, _ in tasks}
        self._draining &= local_ids | self._discovery.tasks.keys()
        ended = {task.id for task, status in tasks if task_steps.is_terminal(status.state)}
        # A task that is still desired may be restarted under the same ID.
        self._draining -= {task.id for task, _ in tasks if task.id in ended and is_wanted_job(task)}
        processes = {task.id for task, _ in tasks if engine_of(task) is EngineKind.SUPERVISOR}
        process_addresses = [
            address
            for task, _ in tasks
            if task.id in processes and task.id not in ended
            for address in endpoints.addresses(task.networks).items()
        ]
        closed = frozenset(ended | self._draining)
        return LocalState(
            self._node_id,
            frozenset(processes),
            closed,
            self._unready,
            self._addresses,
            process_addresses,
        )

    def _processes(self) -> Iterable[tuple[api.Task, int]]:
        return ((task, status.container.pid) for task, status in self._tasks())

    def _find_newly_dead(self, peers: Iterable[Peer]) -> list[str]:
        """Return, once each, the unreachable nodes for which the managers list no more tasks."""
        network = plan.ingress_id(self._discovery)
        addresses = {
            node.id: node.addresses.get(network) for node in self._discovery.nodes.values()
        }
        alive = {addresses.get(task.node_id) for task in self._discovery.tasks.values()}
        dead = {peer.address for peer in peers if peer.address in self._unreachable - alive}
        new = dead - self._dead_nodes
        self._dead_nodes = dead
        return sorted(new)

    async def _watch_nodes(self, attachment: Attachment) -> None:
        def on_change(unreachable: frozenset[str]) -> None:
            for address in unreachable - self._unreachable:
                log.warning(
                    "node is unreachable; routing its connections to other nodes",
                    extra=fields(address=address),
                )
            for address in self._unreachable - unreachable:
                log.info("node is reachable again", extra=fields(address=address))
            self._unreachable = unreachable
            self.refresh()

        await liveness.watch(
            attachment.device, attachment.node, lambda: self._probe_targets, on_change, self._clock
        )

    async def _watch_rules(self, table: ManagedTable) -> None:
        while True:
            await table.wait_modified()
            self.refresh()
            await self._clock.sleep(_RESTORE_INTERVAL)  # in case the other program keeps reverting


def _ingress_address(task: api.Task) -> str:
    """Return the task's address on the ingress network, or "" if it has none."""
    attachments = (
        attachment
        for attachment in task.networks
        if networks.is_ingress(attachment.network) and attachment.addresses
    )
    return next((attachment.addresses[0].partition("/")[0] for attachment in attachments), "")


def _served(ports: Iterable[PublishedPort]) -> set[plan.PortKey]:
    return {port.key for port in ports if port.has_backend}


def _flush_conntrack(
    old: Iterable[PublishedPort], new: Iterable[PublishedPort], dead: Iterable[str]
) -> None:
    """Delete stale conntrack entries, so that the new rules apply to those flows."""
    removed = plan.removed_backends(old, new)
    removed |= {Backend("tcp", node=address, is_dead=True) for address in dead}
    if removed:
        conntrack.delete_stale(removed)
    opened = [port for protocol, port in _served(new) - _served(old) if protocol == "udp"]
    if opened:
        conntrack.delete_untranslated("udp", opened)
