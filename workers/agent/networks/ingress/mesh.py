"""The control loop that keeps the routing mesh rules in sync with the cluster.

An error affects neither open connections nor the last installed rules.
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.api import conditions, networks, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched, background, cancel_and_wait, time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.state.dns_answers import DnsAnswers
from swarmd.state.task_dirs import TaskDirs
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress import plan, port_conflicts, readiness, ruleset
from workers.agent.networks.ingress.balancer import Balancer
from workers.agent.networks.ingress.blocked_peers import BlockedPeers
from workers.agent.networks.ingress.conntrack_timeouts import ConntrackTimeouts
from workers.agent.networks.ingress.drain import (
    can_have_clients,
    has_dns,
    wait_dns_expired,
    wait_drained,
    wait_replacement_listed,
    wait_requests,
)
from workers.agent.networks.ingress.plan import (
    Attachment,
    Backend,
    Conflicts,
    Peer,
    Plan,
    PublishedPort,
)
from workers.agent.networks.ingress.port_watch import PortWatch
from workers.agent.networks.overlay.link_monitor import RULES
from workers.agent.networks.router import TrafficRouter
from workers.agent.networks.routing import Routing
from workers.agent.networks.view import RoutingView
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)
_RESYNC_INTERVAL: Final = 5.0
_SCAN_INTERVAL: Final = 1.0
_STARTUP_SECONDS: Final = 10.0  # a new task's conflicts must be found within its monitor period
_DRAIN_TIMEOUT: Final = 3.0
_UNRESPONSIVE: Final = (conditions.StopReason.UNHEALTHY, conditions.StopReason.WATCHDOG)
_DEVICE_POLL_INTERVAL: Final = 0.2


class RoutingMesh(TrafficRouter):
    """This node's published ports and virtual IPs. They stay installed if `run` is cancelled."""

    def __init__(self, routing: Routing, host: NetworkHost, dirs: TaskDirs, clock: Clock) -> None:
        self._host = host
        self._routing = routing
        self._view = routing.view
        self._clock = clock
        self._answers = DnsAnswers(dirs.disk)
        self.blocked_peers = BlockedPeers(routing.view, clock)
        self._balancer = Balancer(routing.view, host, clock, self.blocked_peers)
        self._port_watch = PortWatch(routing.view, host, dirs, clock)
        self._ipv6_proxy = host.ipv6_proxy(clock)
        self._table = host.table(ruleset.NAME)
        self._timeouts = ConntrackTimeouts(host, clock)
        self._loop = ReconcileLoop(
            "configure the routing mesh", self._reconcile, clock, resync_seconds=_RESYNC_INTERVAL
        )
        self._group = asyncio.TaskGroup()
        self._attachment: Attachment | None = None
        self._attached_tasks: list[asyncio.Task[None]] = []
        self._unreachable: frozenset[str] = frozenset()
        self._probe_targets: tuple[Peer, ...] = ()
        self._ports: tuple[PublishedPort, ...] = ()
        self._dead_nodes: set[str] = set()
        self._addresses: Mapping[str, Sequence[str]] = {}
        self._is_installed = False
        self._peers: tuple[Peer, ...] = ()
        self._conflicts = Conflicts()
        self._port_errors = Watched[Mapping[str, str]]({})
        self._forwarded = Watched(frozenset[str]())
        self._scanned_at = self._last_start = -math.inf

    @property
    def unavailable_reason(self) -> str:
        """The last error that prevented the rules from being installed, for `swarmd status`."""
        return self._loop.error or self._balancer.loop.error

    @property
    def port_conflicts(self) -> str:
        """A description of the published ports that other programs on this host are using."""
        return self._conflicts.summary

    def list_site_replicas(self) -> list[tuple[str, int]]:
        """Return the addresses at which the installed rules may lead the proxy to a replica."""
        return plan.list_site_replicas(self._ports, self._unreachable)

    def changes(self) -> AsyncIterator[None]:
        """Yield immediately, and then after each attempt to install the rules."""
        return self._loop.passes()

    async def run(self) -> None:
        async with self._group:
            self._group.create_task(self._balancer.run())
            self._group.create_task(self._watch_view())
            self._group.create_task(self._port_watch.run())
            for table in (self._table, self._timeouts.table):
                self._group.create_task(table.watch(self._loop.wake, self._clock))
            with self._host.watch_links(self._loop.resync, RULES):
                await self._loop.run()

    def refresh(self) -> None:
        self._routing.loop.wake()

    async def prepare(self, task: api.Task) -> None:
        if network_ids := [item.network.id for item in task.networks if has_dns(item.network)]:
            await asyncio.to_thread(self._answers.track, task.id)
            await self._balancer.wait_installed(network_ids)

    async def wait_listening(self, task: api.Task) -> str:
        error = await readiness.wait_listening(task, self._view, self._host, self._clock)
        if error or not readiness.has_predecessor(task, self._view.value):
            return error
        return await self._port_watch.wait_served(task)

    def forwards_to(self, task: api.Task) -> bool:
        is_published = any(
            port.publish_mode == port.INGRESS and port.published_port
            for port in task.endpoint.ports
        )
        return (
            is_published
            and not tasks.belongs_to_job(task)
            and any(
                networks.is_ingress(item.network)
                and item.network.driver_state.name == networks.NODES
                for item in task.networks
            )
        )

    async def wait_forwarding(self, task: api.Task) -> None:
        address = _ingress_address(task)
        async for _ in self._forwarded:
            if address in self._forwarded.value:
                return

    async def watch_ports(
        self,
        task: api.Task,
        report: Callable[[str], None],
        observe: Callable[[api.TaskStatus], None],
    ) -> str:
        closed = (TaskCondition.NOT_LISTENING, TaskCondition.AWAITS_LISTENER)
        listener_error = task.status.err if any(item.holds(task.status) for item in closed) else ""

        def update(error: str) -> None:
            nonlocal listener_error
            listener_error = error
            report(self._port_errors.value.get(task.id) or error)

        if self._ports and not self._has_new_task():
            self._loop.wake()
        self._last_start = self._clock.monotonic()

        async def follow_conflicts() -> None:
            async for _ in self._port_errors:
                update(listener_error)

        if not task.endpoint.ports:
            await follow_conflicts()
        async with background(follow_conflicts()):
            return await self._port_watch.watch(task, update, observe)

    def _has_new_task(self) -> bool:
        return self._clock.monotonic() < self._last_start + _STARTUP_SECONDS

    async def drain(self, task: api.Task) -> str:
        """Wait until a stopping task gets no new connections and has accepted the pending ones.

        Returns immediately if the task cannot have clients.
        """
        address = _ingress_address(task) if self._is_installed else ""
        if not (address or await can_have_clients(task, self._host)):
            return ""
        self.refresh()
        await wait_replacement_listed(task, self._routing)
        with contextlib.suppress(TimeoutError):
            async with time_limit(_DRAIN_TIMEOUT):
                await self._loop.sync()
                await self._balancer.sync()
        if conditions.stop_reason(task.status) in _UNRESPONSIVE:
            return ""  # it would not serve the remaining clients, and its replacement is waiting
        began = self._clock.monotonic()
        await wait_dns_expired(task, self._routing, self._answers, self._host, self._clock)
        if address:
            pid = task.status.container.pid
            with contextlib.suppress(TimeoutError):
                async with time_limit(_DRAIN_TIMEOUT):
                    await wait_drained(address, pid, self._host, self._clock)
        return await wait_requests(task, self._routing, self._host, self._clock, since=began)

    async def _watch_view(self) -> None:
        async for _ in self._view:
            self._loop.wake()
            self._balancer.loop.wake()

    async def _reconcile(self, is_resync: bool) -> float | None:
        """Keep the rules installed whenever this node is attached to the ingress network."""
        view = self._view.value
        node = plan.list_peers(view).get(view.node_id)
        is_expected = node is not None and plan.is_used(view)
        if is_resync := is_resync or is_expected != (self._attachment is not None):
            self._addresses = await self._host.read_addresses() if node else {}
            await self._attach(plan.find_attachment(node, self._addresses) if node else None)
        if self._attachment is not None:
            await self._install(self._attachment, is_resync=is_resync)
            return _SCAN_INTERVAL if self._has_new_task() else _RESYNC_INTERVAL
        if self._is_installed:
            await self._table.apply(None)
            await self._timeouts.table.apply(None)
            await self._host.set_mesh_routes(None)
            self._ports, self._is_installed = (), False
            self._publish_results()
        # The overlay driver may be about to create the ingress bridge.
        return _DEVICE_POLL_INTERVAL if is_expected else None

    async def _attach(self, attachment: Attachment | None) -> None:
        """Run the IPv6 proxy and the liveness probes for the current attachment."""
        if attachment == self._attachment:
            return
        await cancel_and_wait(*self._attached_tasks)
        if self._attachment:
            self.blocked_peers.record(self._attachment, frozenset())
        work = (self._ipv6_proxy.run(), self._watch_nodes(attachment)) if attachment else ()
        self._attachment = attachment
        self._attached_tasks = list(map(self._group.create_task, work))

    async def _install(self, attachment: Attachment, *, is_resync: bool) -> None:
        view = self._view.value
        published = await self._list_ports(view, is_resync=is_resync)
        all_peers = plan.list_peers(view)
        others = (peer for node_id, peer in all_peers.items() if node_id != view.node_id)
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
        if peers != self._peers or is_resync:
            await self._host.set_mesh_routes(desired)
            self._peers = peers
        await self._table.apply(ruleset.build_table(desired))
        self._ipv6_proxy.update(desired)
        self._is_installed = True
        old_ports, self._ports = self._ports, ports
        self._publish_results()
        dead = {
            Backend("tcp", node=node, is_dead=True) for node in self._find_newly_dead(view, peers)
        }
        await self._host.delete_stale_flows(
            plan.removed_backends(old_ports, ports) | dead,
            [port for protocol, port in _served(ports) - _served(old_ports) if protocol == "udp"],
        )
        await self._timeouts.update(desired)
        if is_resync and any(port.replicas for port in ports):
            await self._host.free_expired_flows()

    def _publish_results(self) -> None:
        rivals = self._conflicts.rivals
        local = (task for task, _ in (self._routing.task_pids() if rivals else ()))
        self._port_errors.set(port_conflicts.find_errors(rivals, self._ports, local))
        self._forwarded.set(
            frozenset(address for port in self._ports for address, _ in port.local_tasks)
        )

    async def _list_ports(self, view: RoutingView, *, is_resync: bool) -> tuple[PublishedPort, ...]:
        """Return the ports that need rules. Scan for conflicts if one has opened or closed."""
        ports = plan.list_published_ports(view, self._addresses, self._conflicts.contested)
        now = self._clock.monotonic()
        is_due = is_resync or (self._has_new_task() and now >= self._scanned_at + _SCAN_INTERVAL)
        if not is_due and _served(ports) == _served(self._ports):
            return ports
        self._scanned_at = now
        self._conflicts = await self._host.find_conflicts(
            plan.port_owners(view), self._routing.task_pids()
        )
        return plan.list_published_ports(view, self._addresses, self._conflicts.contested)

    def _find_newly_dead(self, view: RoutingView, peers: Iterable[Peer]) -> list[str]:
        """Return, once each, the unreachable nodes for which the managers list no more tasks."""
        network = plan.ingress_id(view)
        addresses = {node.id: node.addresses.get(network) for node in view.nodes.values()}
        alive = {
            addresses.get(task.node_id)
            for task in view.tasks.values()
            if task.unhealthy or not task.starting
        }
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
            self.blocked_peers.record(attachment, unreachable)
            self._loop.wake()

        await self._host.probe_peers(
            attachment, lambda: self._probe_targets, on_change, self._loop.resync, self._clock
        )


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
