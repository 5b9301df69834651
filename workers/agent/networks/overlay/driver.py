"""Keeps this host's part of the networks between nodes as it should be, again and again.

What is wanted comes from this node's own object, its tasks and `Discovery`; what is there, from the
kernel. Both are compared after each change of either, and now and then in case nobody told.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.api import networks
from swarmd.api.engines import EngineKind, engine_of
from swarmd.clock import Clock, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.state.state_dir import replace_file
from workers.agent.executors import AttachedNetwork
from workers.agent.executors.errors import NotReadyError, RejectedError, TemporaryError
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.overlay import arp, desired, firewall, plan, wireguard
from workers.agent.networks.overlay.desired import HostNetwork, is_managed
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.overlay.kernel import Kernel
from workers.agent.networks.overlay.link_monitor import watch_links
from workers.agent.networks.overlay.observed import HostState
from workers.agent.networks.overlay.peer_addresses import resolve_peers
from workers.agent.networks.overlay.wireguard import Tunnel

log = get_logger(__name__)
_LOOK_SECONDS: Final = 15.0
_REST_SECONDS: Final = 0.1  # many changes at once are one
_LOCK: Final = "\0swarmd-networks"
"""A name that one process has at a time in each network namespace."""
_OFF: Final = "--networks off"


class OverlayDriver:
    """This node on the networks between nodes."""

    def __init__(
        self,
        node_id: str,
        discovery: Discovery,
        path: Path,
        clock: Clock,
        *,
        encryption: Encryption,
        disabled: bool = False,
    ) -> None:
        """`path` keeps this node's addresses, for a start without a manager."""
        self.unavailable_reason = _OFF if disabled else ""
        """Why this node carries none; for people."""
        self._is_checked = disabled
        self._host_subnets: list[str] = []
        self._node = _load(path, node_id)
        self._discovery = discovery
        self._path = path
        self._clock = clock
        self._kernel = Kernel()
        self._encryption = encryption
        self._lock: socket.socket | None = None
        self._news = asyncio.Event()
        self._stands: dict[str, HostNetwork] = {}
        self._errors: dict[str, str] = {}
        self._members: Mapping[str, frozenset[str]] = {}
        self._is_let_through = path.exists()
        self._is_due = path.exists()  # an earlier agent may have left something
        self._is_rung = False
        self._done: tuple[dict[str, HostNetwork], set[str], Tunnel | None] | None = (
            {},
            set(),
            None,
        )
        """What was asked for when all of it was in place."""
        self._hosts: dict[str, str] = {}
        self._mtus: dict[str, int] = {}
        self._active_tasks: Callable[[], Iterable[api.Task]] = tuple
        self._changed: Callable[[], None] = lambda: None

    @property
    def node(self) -> api.Node:
        """This node's ID and network attachments, as last received from a manager."""
        return self._node

    async def describe(self, description: api.NodeDescription) -> None:
        """Say that tasks here can be on such networks, where they can."""
        if not self._is_checked:
            self.unavailable_reason = await self._kernel.check_support() or self._taken()
            self._is_checked = True
            if self.unavailable_reason:
                log.info(
                    "this node carries no networks", extra=fields(reason=self.unavailable_reason)
                )
            else:
                self._host_subnets = await self._look_at_host()
        if not self.unavailable_reason:
            description.engine.plugins.add(type="Network", name=networks.NODES)
            for subnet in self._host_subnets:
                description.engine.plugins.add(type=networks.HOST_SUBNET, name=subnet)
            await self._encryption.describe(description)

    async def _look_at_host(self) -> list[str]:
        """The networks that it is on itself: none between nodes may have their addresses."""
        try:
            return sorted({str(one) for one in (await self._kernel.inspect()).subnets().values()})
        except SwarmError as error:
            log.warning("cannot tell this host's own networks", extra=fields(reason=error))
            return []

    async def configure(self, node: api.Node) -> None:
        """Take this node's own object, which sessions bring."""
        kept = api.Node(id=node.id, attachments=node.attachments, VXLANUDPPort=node.VXLANUDPPort)
        if kept != self._node:
            self._node = kept
            self._news.set()
            if kept.attachments or self._path.exists():
                await asyncio.to_thread(_save, self._path, kept)

    def task_networks(self, task: api.Task) -> list[AttachedNetwork]:
        """The task's networks between nodes, as they stand here.

        Raises TemporaryError until they do, and RejectedError where this node carries none.
        """
        return [self._joined(task, one) for one in filter(is_managed, task.networks)]

    async def run(
        self, live: Callable[[], Iterable[api.Task]], changed: Callable[[], None]
    ) -> None:
        """Until cancelled. `live` are the tasks here that have not ended; `changed` hears when more
        of them can start.
        """
        self._active_tasks, self._changed = live, changed
        with watch_links(self._ring), self._holding():
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow_others())
                while True:
                    self._news.clear()
                    await self._reconcile()
                    await self._clock.sleep(_REST_SECONDS)
                    is_idle = not (self._stands or self._errors)
                    await wait_event(self._news, self._clock, None if is_idle else _LOOK_SECONDS)
                    self._is_due |= not self._news.is_set()

    @contextlib.contextmanager
    def _holding(self) -> Iterator[None]:
        """Let go of the host's networks in the end: the next agent takes them."""
        try:
            yield
        finally:
            if self._lock is not None:
                self._lock.close()

    def wake(self) -> None:
        """A task here has ended."""
        self._news.set()

    # --- what came

    async def _follow_others(self) -> None:
        async for _ in self._discovery.changes():
            self._news.set()

    def _ring(self) -> None:
        if self._stands:
            self._is_rung = True
            self._news.set()

    def _taken(self) -> str:
        """One node of a host carries: two would take each other's devices for their own."""
        lock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            lock.bind(_LOCK)
        except OSError:
            lock.close()
            return "another swarmd of this host does"
        self._lock = lock
        return ""

    def _joined(self, task: api.Task, own: api.NetworkAttachment) -> AttachedNetwork:
        name, address = own.network.spec.annotations.name, own.addresses[0].partition("/")[0]
        if self.unavailable_reason:
            raise RejectedError(
                f"network {name}: this node carries none: {self.unavailable_reason}"
            )
        found = self._stands.get(own.network.id)
        is_guest = engine_of(task) is EngineKind.SUPERVISOR
        if found is None or (is_guest and address not in found.task_addresses):
            self._news.set()
            if error := self._errors.get(own.network.id):
                raise TemporaryError(f"network {name}: {error}")
            raise NotReadyError(f"network {name} is being set up")
        if not is_guest:
            # Others may know the address elsewhere: they learn at once that it is here.
            with contextlib.suppress(OSError):
                arp.announce(found.bridge, desired.container_mac(address), [address])
        return AttachedNetwork(
            id=found.id,
            name=name,
            address=address,
            bridge=found.bridge,
            subnet=str(found.node_address.network),
            gateway=str(found.node_address.ip),
            mtu=self._mtus[found.id],
            is_internal=found.is_internal,
        )

    # --- what is done

    async def _reconcile(self) -> None:
        live = list(self._active_tasks())
        services = self._discovery.services.values()
        others = await resolve_peers(self._discovery.nodes, self._hosts)
        asked = desired.desired_networks(self._node, live, others, services)
        encrypted = [one.id for one in asked.values() if one.underlay]
        port = self._node.VXLANUDPPort or desired.DEFAULT_PORT
        tunnel = wireguard.desired_tunnel(self._node.id, port, encrypted, others)
        used = desired.networks_in_use(live) | ({wireguard.DEVICE_ID} if tunnel else set())
        is_new = (asked, used, tunnel) != self._done
        if self.unavailable_reason or not (is_new or self._is_due or self._is_rung):
            return  # most of what managers tell is about others
        is_due, self._is_due, self._is_rung = self._is_due or is_new, False, False
        before, self._done = dict(self._stands), None
        try:
            found = await self._kernel.inspect()
            refusal = await self._encrypt(tunnel, found) if tunnel else ""
            for one in asked.values():
                if one.underlay and refusal:
                    self._fail(one, refusal)
                else:
                    await self._put(one, found)
            await self._take_down(found, {*asked, *used})
            self._members = {**self._members, **plan.bridge_members(found, asked.values())}
            if is_due:
                await self._let_through(bool(asked))
            self._done = None if self._errors else (asked, used, tunnel)
        except (SwarmError, OSError) as error:
            log.warning("cannot look after this host's networks", extra=fields(reason=error))
        if self._stands != before:
            self._changed()

    async def _encrypt(self, tunnel: Tunnel, found: HostState) -> str:
        """Why encrypted networks cannot stand; empty where their tunnel does."""
        try:
            await self._encryption.apply(tunnel, found, plan.tunnel_mtu(self._host_mtu(found)))
        except (SwarmError, OSError) as error:
            return str(error)
        return ""

    def _host_mtu(self, found: HostState) -> int:
        own = self._discovery.nodes.get(self._node.id)
        return found.underlay_mtu(own.host if own else "")

    async def _put(self, network: HostNetwork, found: HostState) -> None:
        size = plan.network_mtu(network, self._host_mtu(found))
        members = self._members.get(network.bridge, frozenset())
        try:
            todo = plan.plan_network(
                network, found, node_id=self._node.id, mtu=size, members=members
            )
            await self._kernel.change_links(todo.links)
            await self._kernel.delete_stale(todo.stale)  # first: it is found by the peer that goes
            await self._kernel.change_peers(todo.peers)
            if todo.announcements:
                await asyncio.to_thread(
                    arp.announce, network.bridge, network.mac, todo.announcements
                )
        except (SwarmError, OSError) as error:
            self._fail(network, str(error))
            return
        if network.id not in self._stands:
            log.info("on a network", extra=fields(network=network.name, device=network.bridge))
        elif todo.missing:
            log.warning(
                "somebody removed a part of a network: it is there again",
                extra=fields(network=network.name, reason=f"missing: {', '.join(todo.missing)}"),
            )
        self._errors.pop(network.id, None)
        self._stands[network.id], self._mtus[network.id] = network, size

    def _fail(self, network: HostNetwork, reason: str) -> None:
        if self._errors.get(network.id) != reason:
            log.warning(
                "cannot set up a network", extra=fields(network=network.name, reason=reason)
            )
        self._errors[network.id] = reason
        self._stands.pop(network.id, None)

    async def _take_down(self, found: HostState, kept: set[str]) -> None:
        await self._kernel.change_links(plan.plan_removal(found, self._node.id, kept))
        for network_id in self._stands.keys() - kept:
            gone = self._stands.pop(network_id)
            log.info("no longer on a network", extra=fields(network=gone.name))
        for network_id in self._errors.keys() - kept:
            del self._errors[network_id]

    async def _let_through(self, is_needed: bool) -> None:
        """Forwarding stays on: others, such as a Docker Engine, may rely on it since."""
        if is_needed and await self._kernel.enable_forwarding():
            log.info("this host forwards IPv4 now, as its networks need it")
        if is_needed or self._is_let_through:
            await asyncio.to_thread(firewall.install if is_needed else firewall.remove)
        self._is_let_through = is_needed


def _load(path: Path, node_id: str) -> api.Node:
    try:
        return api.Node.FromString(path.read_bytes())
    except (OSError, DecodeError):
        return api.Node(id=node_id)


def _save(path: Path, node: api.Node) -> None:
    try:
        replace_file(path, node.SerializeToString())
    except OSError as error:
        about = fields(file=path, reason=error)
        log.warning("cannot save this node's addresses on its networks", extra=about)
