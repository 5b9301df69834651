"""The control loop that keeps this host's overlay networks in the desired state.

The desired state comes from the node object, the local tasks and service discovery. It is compared
with the kernel's state whenever either changes, and periodically in case an event was missed.
"""

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched
from swarmd.common.logs import fields, get_logger
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.errors import SwarmError
from swarmd.rules.networking.endpoints import is_managed
from swarmd.rules.networking.private_networks import is_private, shares_host_network
from swarmd.state.engine_bridges import container_mac
from workers.agent.common.problems import Problems
from workers.agent.executors import AttachedNetwork
from workers.agent.executors.errors import NotReadyError, RejectedError, TemporaryError
from workers.agent.executors.supervisor.isolation import is_isolated
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.isolation import private_tasks, unpublished
from workers.agent.networks.isolation.bound_ports import task_rules
from workers.agent.networks.isolation.ruleset import Policy, node_sources
from workers.agent.networks.overlay import desired, host_description, plan, wireguard
from workers.agent.networks.overlay.desired import HostNetwork
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.overlay.engine_restarts import EngineRestarts
from workers.agent.networks.overlay.observed import HostState
from workers.agent.networks.overlay.peer_addresses import resolve_peers
from workers.agent.networks.overlay.recent_tasks import LINGER_SECONDS, RecentTasks
from workers.agent.networks.overlay.saved_node import SavedNode
from workers.agent.networks.overlay.wireguard import Tunnel
from workers.agent.networks.view import RoutingView
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)
_RESYNC_INTERVAL: Final = 15.0
_DEBOUNCE_SECONDS: Final = 0.02  # combines a burst of changes into one pass
_DISABLED_REASON: Final = "--networks off"


class OverlayDriver:
    """The driver that attaches this node to overlay networks."""

    def __init__(
        self,
        node_id: str,
        view: Watched[RoutingView],
        path: Path,
        clock: Clock,
        *,
        host: NetworkHost,
        encryption: Encryption,
        problems: Problems,
        disabled: bool = False,
        data_path: str = "",
    ) -> None:
        """Create a driver. `path` stores the node's addresses for starts without a manager."""
        self.unavailable_reason = _DISABLED_REASON if disabled else ""
        """The reason why overlay networking is unavailable, or empty if it works."""
        self._is_checked = disabled
        self._checking = asyncio.Lock()
        self._data_path = data_path
        self._host_plugins: list[tuple[str, str]] = []
        self._data_path_address = ""
        self._filter = host.packet_filter(path.parent)
        self._policy = Policy()
        self._has_proxy = False
        self._filtered: frozenset[str] = frozenset()  # the networks whose rules are installed
        self._reconciling = asyncio.Lock()
        self._filter_requests = self._served_requests = 0
        self._saved = SavedNode(node_id, host.file(path, waits=False))
        self._docker_firewall = host.docker_firewall(clock)
        self._keeper = host.connection_keeper
        self._view = view
        self._may_change_host = False
        self._clock = clock
        self._kernel = host.kernel
        self._host = host
        self._encryption = encryption
        self._loop = ReconcileLoop(
            "set up overlay networks",
            self._reconcile,
            clock,
            resync_seconds=_RESYNC_INTERVAL,
            pause_seconds=_DEBOUNCE_SECONDS,
        )
        self._installed: dict[str, HostNetwork] = {}
        self._errors: dict[str, str] = {}
        self._host_error = ""  # affects all networks
        self._members: Mapping[str, frozenset[str]] = {}
        self._has_state = self._saved.was_attached  # a previous agent may have left devices behind
        self._bound_ports = host.bound_ports(may_have_table=self._saved.was_attached)
        self._links_changed = False
        self._applied: tuple[dict[str, HostNetwork], set[str], Tunnel | None] | None = (
            {},
            set(),
            None,
        )
        """The desired state of the last pass, or None if that pass failed."""
        self._dns_cache: dict[str, str] = {}
        self._mtus: dict[str, int] = {}
        self._active_tasks: Callable[[], Iterable[api.Task]] = tuple
        self._recent = RecentTasks()
        self._engine_restarts = EngineRestarts(problems)
        self._on_change: Callable[[], None] = lambda: None

    @property
    def node(self) -> api.Node:
        """This node's ID and network attachments, as last received from a manager."""
        return self._saved.node

    @property
    def ingress_error(self) -> str:
        """The reason why the ingress network could not be set up, or empty."""
        return "".join(
            f"network {attachment.network.spec.annotations.name}: {error}"
            for attachment in self.node.attachments
            if networks.is_ingress(attachment.network)
            and (error := self._errors.get(attachment.network.id))
        )

    @property
    def warning(self) -> str:
        """Names the isolation and the bind addresses that this host cannot enforce."""
        return "; ".join(filter(None, (self._bound_ports.warning, self._filter.warning)))

    async def describe(self, description: api.NodeDescription) -> None:
        """Advertise overlay support in the node description, if the host has it."""
        await self._check_support()
        if not self.unavailable_reason:
            description.engine.plugins.add(type="Network", name=networks.NODES)
            await self._describe_host()
            for kind, name in self._host_plugins:
                description.engine.plugins.add(type=kind, name=name)
            await self._encryption.describe(description)

    async def _check_support(self) -> None:
        async with self._checking:
            if self._is_checked:
                return
            self.unavailable_reason = await self._kernel.check_support() or self._kernel.lock()
            self._is_checked = True
        if reason := self.unavailable_reason:
            log.info("overlay networking is unavailable", extra=fields(reason=reason))

    async def _describe_host(self) -> None:
        """Read the host's addresses and routes again, because a VPN may have added some."""
        try:
            state = await self._kernel.inspect()
            self._host_plugins = list(host_description.plugins(state))
            if address := self._resolve_data_path(state):
                self._host_plugins.append((networks.DATA_PATH, address))
        except SwarmError as error:
            log.warning("failed to read the host's addresses", extra=fields(reason=error))

    def _resolve_data_path(self, state: HostState) -> str:
        if self._data_path:
            self._data_path_address = host_description.resolve_data_path(self._data_path, state)
        return self._data_path_address

    async def configure(self, node: api.Node) -> None:
        """Update the network attachments from the node object that a manager sent."""
        if self._saved.update(node):
            self._loop.wake()
            await self._saved.save()

    def task_networks(self, task: api.Task) -> list[AttachedNetwork]:
        """Return the local configuration of the task's overlay networks.

        Raises TemporaryError until they are set up, and RejectedError if overlay networking is
        unavailable.
        """
        return [self._join(task, attachment) for attachment in filter(is_managed, task.networks)]

    def require_isolation(self, task: api.Task) -> None:
        """Raise TemporaryError unless the rules of a task's networks are installed."""
        is_exempt = shares_host_network(task) and not is_isolated(task)
        if is_exempt or self.unavailable_reason:  # without networks, the task is rejected
            return
        for attachment in filter(is_managed, task.networks):
            if attachment.network.id not in self._filtered:
                raise self._explain_wait(attachment.network)

    def list_unpublished_ports(self, task: api.Task) -> dict[str, bool]:
        """Return whether other machines reach each such port of a running host process. Blocks."""
        is_closed = is_private(task) or self._filter.isolates(task)
        return unpublished.find(task, is_closed=is_closed)

    def _explain_wait(self, network: api.Network) -> TemporaryError:
        self.wake()
        name = network.spec.annotations.name
        if error := self._errors.get(network.id) or self._host_error:
            return TemporaryError(f"network {name}: {error}")
        return NotReadyError(f"network {name} is being set up")

    async def update_filter(self, task: api.Task) -> None:
        """Install the rules for a host process that is about to start. Raises TemporaryError."""
        service = self._view.value.services.get(task.service_id)
        if not (is_private(task) or is_isolated(task) or task_rules(task, service)):
            return  # its restart must not wait for a reconciliation
        request = self._filter_requests = self._filter_requests + 1
        try:
            async with self._reconciling:
                if request <= self._served_requests:
                    return  # a pass that began after this call has covered all tasks
                requests = self._filter_requests
                await self._restrict_ports()
                if self._policy.networks:
                    await self._apply_filter()
                self._served_requests = requests
        except (SwarmError, OSError) as error:
            raise TemporaryError(f"failed to install network isolation rules: {error}") from error

    async def _apply_filter(self) -> None:
        tasks = list(self._active_tasks())
        policy = replace(self._policy, private=private_tasks.find(tasks, has_proxy=self._has_proxy))
        await self._filter.apply(policy, tasks)
        self._policy = policy

    async def _restrict_ports(self) -> None:
        if any(task.endpoint.ports for task in self._active_tasks()):
            await self._check_support()  # tasks can start before the node has described itself
        if self._is_checked:
            tasks, services = self._active_tasks(), self._view.value.services
            await self._bound_ports.apply(tasks, services, self.unavailable_reason)

    async def run(
        self, active_tasks: Callable[[], Iterable[api.Task]], on_change: Callable[[], None]
    ) -> None:
        """Reconcile the networks until cancelled.

        `active_tasks` returns the local tasks that have not finished. `on_change` is called when
        tasks that are waiting for a network may be able to start.
        """
        self._active_tasks, self._on_change = active_tasks, on_change
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_view())
                group.create_task(self._filter.watch(self._on_link_change, self._clock))
                group.create_task(self._bound_ports.watch(self.wake, self._clock))
                group.create_task(self._docker_firewall.run())
                with self._host.watch_links(self._on_link_change):
                    await self._loop.run()
        finally:
            self._kernel.unlock()  # so that the next agent can acquire it
            await self._keeper.apply(())

    def wake(self) -> None:
        """Request a reconciliation, for example because a local task has exited."""
        self._loop.wake()

    def set_proxy_listening(self, is_listening: bool) -> None:
        """Open or close the proxy's ports to the tasks with a private network."""
        if is_listening != self._has_proxy:
            self._has_proxy = is_listening
            self._loop.wake()

    # Events

    async def _watch_view(self) -> None:
        async for _ in self._view:
            self._loop.wake()

    def _on_link_change(self) -> None:
        if self._installed:
            self._links_changed = True
            self._loop.wake()

    def _join(self, task: api.Task, attachment: api.NetworkAttachment) -> AttachedNetwork:
        name, address = (
            attachment.network.spec.annotations.name,
            attachment.addresses[0].partition("/")[0],
        )
        if self.unavailable_reason:
            raise RejectedError(
                f"network {name}: overlay networking is unavailable: {self.unavailable_reason}"
            )
        network = self._installed.get(attachment.network.id)
        is_on_host = shares_host_network(task)
        if (
            network is None
            or not self._has_current_address(network)
            or (is_on_host and address not in network.task_addresses)
        ):
            raise self._explain_wait(attachment.network)
        if not is_on_host:
            # Neighbours may have cached a previous location of this address.
            with contextlib.suppress(OSError):
                self._kernel.announce(network.bridge, container_mac(address), address)
        return AttachedNetwork(
            id=network.id,
            name=name,
            address=address,
            bridge=network.bridge,
            subnet=str(network.node_address.network),
            gateway=str(network.node_address.ip),
            mtu=self._mtus[network.id],
            is_internal=network.is_internal,
            is_ingress=network.is_ingress,
        )

    def _has_current_address(self, network: HostNetwork) -> bool:
        """Return whether the bridge has the address that the managers last gave this node.

        The address changes if the node's last task leaves the network and another one arrives. A
        container would keep the previous address as its gateway and DNS server.
        """
        address = str(network.node_address)
        return any(
            attachment.network.id == network.id and address in attachment.addresses
            for attachment in self.node.attachments
        )

    # Reconciliation

    async def _reconcile(self, is_resync: bool) -> float | None:
        async with self._reconciling:
            try:
                await self._restrict_ports()
            finally:  # a failure of those rules must not hold up the networks
                await self._update_networks(is_resync=is_resync and self._has_state)
        if self._recent.has_exited:
            return LINGER_SECONDS
        return _RESYNC_INTERVAL if self._installed else None

    async def _update_networks(self, *, is_resync: bool) -> None:
        active_tasks = self._recent.update(self._active_tasks(), self._clock.monotonic())
        view = self._view.value
        services = view.services.values()
        peers = await resolve_peers(view.nodes, self._dns_cache)
        required = desired.desired_networks(self.node, active_tasks, peers, services)
        encrypted = [network.id for network in required.values() if network.underlay]
        port = self.node.VXLANUDPPort or DEFAULT_DATA_PATH_PORT
        tunnel = wireguard.desired_tunnel(self.node.id, port, encrypted, peers)
        used = desired.networks_in_use(active_tasks) | ({wireguard.DEVICE_ID} if tunnel else set())
        if self._engine_restarts.is_restarting(self._clock.monotonic()):
            used |= self._installed.keys()
        sources = node_sources(peers.values())
        private = private_tasks.find([*self._active_tasks()], has_proxy=self._has_proxy)
        is_new = (required, used, tunnel) != self._applied or bool(
            required and (sources, private) != (self._policy.node_sources, self._policy.private)
        )
        if self.unavailable_reason or not (is_new or is_resync or self._links_changed):
            return  # most discovery updates do not affect this node
        before = dict(self._installed), self._filtered, dict(self._errors), self._host_error
        self._applied, self._links_changed = None, False
        self._has_state |= bool(required)
        try:
            state = await self._kernel.inspect()
            self._check_peers_known(view, state)
            await self._set_up_networks(required.values(), tunnel, state)
            await self._remove_unused(state, {*required, *used})
            self._members = {**self._members, **plan.bridge_members(state, required.values())}
            if self._has_state:
                await self._apply_policy(sources, state)
                await self._docker_firewall.set_needed(bool(required))
                await self._kernel.prefer_subnets(
                    plan.preferred_subnets(self._installed.values(), state)
                )
                await self._keeper.apply(self._installed.values())
            self._has_state, self._host_error = bool(required or self._installed), ""
        except (SwarmError, OSError) as error:
            self._host_error = str(error)
            raise
        finally:
            if before != (self._installed, self._filtered, self._errors, self._host_error):
                self._on_change()
        if failed := [network for network in required.values() if network.id in self._errors]:
            raise SwarmError("; ".join(f"{item.name}: {self._errors[item.id]}" for item in failed))
        self._applied = required, used, tunnel

    def _check_peers_known(self, view: RoutingView, state: HostState) -> None:
        """Raise SwarmError if a pass would disconnect the peers that a previous agent set up."""
        may_change = self._may_change_host or view.is_known
        if not may_change and plan.plan_removal(state, self.node.id, set()):
            raise SwarmError("the saved routing view is missing or damaged; waiting for a manager")
        self._may_change_host = True

    async def _set_up_networks(
        self, required: Iterable[HostNetwork], tunnel: Tunnel | None, state: HostState
    ) -> None:
        tunnel_error = await self._set_up_tunnel(tunnel, state) if tunnel else ""
        for network in required:
            if network.underlay and tunnel_error:
                self._record_failure(network, tunnel_error)
            else:
                await self._set_up_network(network, state)

    async def _set_up_tunnel(self, tunnel: Tunnel, state: HostState) -> str:
        """Set up the WireGuard tunnel, and return an error message or ""."""
        try:
            await self._encryption.apply(tunnel, state, plan.tunnel_mtu(self._host_mtu(state)))
        except (SwarmError, OSError) as error:
            return str(error)
        return ""

    def _host_mtu(self, state: HostState) -> int:
        node = self._view.value.nodes.get(self.node.id)
        return state.underlay_mtu(node.host if node else "")

    async def _set_up_network(self, network: HostNetwork, state: HostState) -> None:
        mtu = plan.network_mtu(network, self._host_mtu(state))
        members = self._members.get(network.bridge, frozenset())
        try:
            # After a boot, the result must not depend on whether a VPN or swarmd starts first.
            if not self._saved.has_joined(network.id):
                plan.check_routes(network, state)
            source = self._resolve_data_path(state)
            changes = plan.plan_network(
                network, state, node_id=self.node.id, mtu=mtu, members=members, source=source
            )
            await self._kernel.change_links(changes.links)
            await self._kernel.delete_stale(changes.stale)  # while their peers are still listed
            await self._kernel.change_peers(changes.peers)
            if changes.announcements:
                await self._kernel.announce_all(network.bridge, network.mac, changes.announcements)
        except (SwarmError, OSError) as error:
            is_taken = str(error).endswith(os.strerror(errno.EADDRINUSE))
            hint = f"; move the other program or VXLAN device off UDP port {network.port}"
            self._record_failure(network, f"{error}{hint if is_taken else ''}")
            return
        previous = self._installed.get(network.id)
        if previous is None or previous.node_address != network.node_address:
            log.info(
                "joined overlay network", extra=fields(network=network.name, device=network.bridge)
            )
        elif changes.missing:
            log.warning(
                "restored overlay network after an external change",
                extra=fields(network=network.name, reason=f"missing: {', '.join(changes.missing)}"),
            )
        for peer in plan.unreachable_peers(network, state):
            if previous is None or peer not in previous.peers:
                log.warning(
                    "cannot reach a node because this host has no address of its IP version;"
                    " use --data-path-addr to select the same version on all nodes",
                    extra=fields(network=network.name, peer=peer),
                )
        self._errors.pop(network.id, None)
        self._installed[network.id], self._mtus[network.id] = network, mtu
        await self._saved.mark_joined(network.id)

    def _record_failure(self, network: HostNetwork, reason: str) -> None:
        self._errors[network.id] = reason
        self._installed.pop(network.id, None)

    async def _remove_unused(self, state: HostState, in_use: set[str]) -> None:
        # A task may have joined during this pass. Later ones must not see the removed networks.
        in_use = in_use | desired.networks_in_use(self._active_tasks())
        for network_id in self._installed.keys() - in_use:
            removed = self._installed.pop(network_id)
            log.info("left overlay network", extra=fields(network=removed.name))
        for network_id in self._errors.keys() - in_use:
            del self._errors[network_id]
        self._mtus = {network_id: self._mtus[network_id] for network_id in self._installed}
        await self._kernel.change_links(plan.plan_removal(state, self.node.id, in_use))

    async def _apply_policy(self, sources: frozenset[str], state: HostState) -> None:
        # A network keeps its rules while its bridge exists, even if an update has failed.
        failed = [
            network
            for network in self._policy.networks
            if network.id in self._errors and network.bridge in state.devices
        ]
        # Until the managers announce the data path address, peers send to the previous one.
        node = self._view.value.nodes.get(self.node.id)
        data_path = node.host if node and node.host == self._data_path_address else ""
        attached = (*self._installed.values(), *failed)
        self._policy = Policy(attached, sources, data_path)
        try:
            await self._apply_filter()
        except (SwarmError, OSError) as error:
            self._filtered = frozenset()
            raise SwarmError(f"cannot install isolation rules: {error}") from error
        self._filtered = frozenset(network.id for network in attached)
