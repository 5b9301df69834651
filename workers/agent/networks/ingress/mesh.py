"""Keeps the rules for published ports as they should be: looks, plans, changes, and looks again.

Nothing that fails here ends anything else: open connections and the last rules stay.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.api import networks
from swarmd.api.engines import EngineKind, engine_of
from swarmd.api.tasks import is_wanted_job
from swarmd.clock import Clock, time_limit, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress import conntrack, liveness, plan, routes, ruleset
from workers.agent.networks.ingress.drain import wait_dns_expired, wait_drained
from workers.agent.networks.ingress.plan import (
    Attachment,
    Backend,
    LocalState,
    Peer,
    Plan,
    PublishedPort,
)
from workers.agent.networks.ingress.port_conflicts import ConflictDetector, Conflicts
from workers.agent.networks.ingress.readiness import ReadinessTracker, TaskPort
from workers.agent.networks.ingress.rules import ManagedTable
from workers.agent.session.session import first_error
from workers.agent.tasks import task_steps
from workers.agent.tasks.task_manager import TrafficRouter

log = get_logger(__name__)
_UPKEEP_SECONDS: Final = 5.0
_FIRST_RETRY_SECONDS: Final = 0.5
_CLOSED_SECONDS: Final = 3.0
_DEVICE_SECONDS: Final = 0.2
_DEAF_SECONDS: Final = 0.05

LocalTasks = Callable[[], Iterable[tuple[api.Task, api.TaskStatus]]]


class RoutingMesh(TrafficRouter):
    """This node's published ports. `run` ends when cancelled, and leaves the rules."""

    def __init__(self, node_id: str, discovery: Discovery, clock: Clock) -> None:
        self._node_id = node_id
        self._discovery = discovery
        self._tasks: LocalTasks = tuple
        self._clock = clock
        self._neighbours = ConflictDetector()
        self._hearing = ReadinessTracker(clock)
        self._deaf: set[TaskPort] = set()
        self.unavailable_reason = ""
        """Why published ports are not open here; for people."""
        self._closing: set[str] = set()
        self._silent: frozenset[str] = frozenset()
        self._asked: tuple[Peer, ...] = ()
        self._there: tuple[PublishedPort, ...] = ()
        self._buried: set[str] = set()
        self._addresses: Mapping[str, Sequence[str]] = {}
        self._stands = False
        self._peers: tuple[Peer, ...] = ()
        self._is_upkeep = True  # what others may have changed is looked at, not what we know of
        self._taken: Conflicts = frozenset()
        self._news = asyncio.Event()
        self._wanted = self._done = 0
        self._turn = asyncio.Event()

    @property
    def port_conflicts(self) -> str:
        """Published ports that other programs of this host have, and who they are."""
        return self._neighbours.summary

    async def run(self, tasks: LocalTasks) -> None:
        self._tasks = tasks
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow())
            group.create_task(self._look_now_and_then())
            while True:
                try:
                    await self._keep()
                except Exception as error:
                    known = isinstance(error, SwarmError | OSError)
                    if str(error) != self.unavailable_reason:
                        log.warning(
                            "cannot lead connections to published ports",
                            extra=fields(reason=error, retry_seconds=_UPKEEP_SECONDS),
                            exc_info=None if known else error,
                        )
                    self.unavailable_reason = str(error)
                    self._finish(self._wanted)
                    await self._clock.sleep(_UPKEEP_SECONDS)

    def refresh(self) -> None:
        """Something changed on this node: a task has ended, perhaps."""
        self._wanted += 1
        self._news.set()

    async def drain(self, task: api.Task) -> None:
        """Return once no new connection comes to the task, and those on their way have arrived.

        At once for a task that has neither published ports nor a name.
        """
        address = _ingress_address(task) if self._stands else ""
        if address:
            self._closing.add(task.id)
            self.refresh()
        await wait_dns_expired(task, self._discovery, self._clock)
        if address:
            await self._settle(task, address)

    async def _settle(self, task: api.Task, address: str) -> None:
        with contextlib.suppress(TimeoutError):
            async with time_limit(_CLOSED_SECONDS):
                await self._wait_done(self._wanted)
                pid = next((pid for one, pid in self._processes() if one.id == task.id), 0)
                await wait_drained(address, pid, self._clock)

    async def _wait_done(self, wanted: int) -> None:
        while self._done < wanted:
            await self._turn.wait()

    async def _follow(self) -> None:
        async for _ in self._discovery.changes():
            self.refresh()

    async def _look_now_and_then(self) -> None:
        while True:
            await self._clock.sleep(_UPKEEP_SECONDS)
            self._is_upkeep = True
            self.refresh()

    async def _keep(self) -> None:
        """Wait until this node is in the ingress network, then keep its rules until it is not."""
        rules = ManagedTable(ruleset.NAME)
        try:
            while True:
                place = await self._place()
                if place is None:
                    await self._leave(rules)
                    await self._wait_place()
                else:
                    await self._keep_at(place, rules)
        finally:
            rules.close()

    async def _place(self) -> Attachment | None:
        me = plan.list_peers(self._discovery).get(self._node_id)
        if me is None:
            return None
        self._addresses = await routes.read_addresses()
        return plan.find_attachment(me, self._addresses)

    async def _wait_place(self) -> None:
        """Its devices are made at the same time as we hear of them."""
        is_member = self._node_id in plan.list_peers(self._discovery)
        if is_member and plan.is_used(self._discovery):
            await self._clock.sleep(_DEVICE_SECONDS)
        else:
            await self._news.wait()
            self._news.clear()

    async def _leave(self, rules: ManagedTable) -> None:
        if self._stands:
            await routes.remove()
            await rules.remove()
            self._there, self._stands = (), False
        self._finish(self._wanted)

    async def _keep_at(self, place: Attachment, rules: ManagedTable) -> None:
        try:
            await self._keep_together(place, rules)
        except BaseExceptionGroup as failures:
            if place == await self._place():
                raise first_error(failures) from None
            # Its devices went while they were used, as they do after the last service.

    async def _keep_together(self, place: Attachment, rules: ManagedTable) -> None:
        async with asyncio.TaskGroup() as group:
            watching = [
                group.create_task(self._watch_nodes(place)),
                group.create_task(self._watch_rules(rules)),
            ]
            while not self._is_upkeep or place == await self._place():
                wanted = self._wanted
                self._news.clear()
                await self._set(place, rules)
                self._finish(wanted)
                await wait_event(self._news, self._clock, _DEAF_SECONDS if self._deaf else None)
            for one in watching:
                one.cancel()

    def _finish(self, wanted: int) -> None:
        self._done = max(self._done, wanted)
        self._turn.set()
        self._turn = asyncio.Event()

    async def _set(self, place: Attachment, rules: ManagedTable) -> None:
        found = plan.list_published_ports(self._discovery, self._here())
        everybody = plan.list_peers(self._discovery)
        others = (peer for node_id, peer in everybody.items() if node_id != self._node_id)
        peers = tuple(sorted(others, key=lambda one: one.address))
        elsewhere = plan.forwarding_targets(found)
        self._asked = tuple(peer for peer in peers if peer.address in elsewhere)
        entrances = plan.exclude_unreachable(found, self._silent)
        names = {one.key: one.service for one in entrances}
        if self._is_upkeep or names.keys() - {one.key for one in self._there}:
            self._taken = await asyncio.to_thread(self._neighbours.scan, names, self._roots())
        wanted = Plan(
            attachment=place,
            peers=peers,
            ports=entrances,
            conflicts=self._taken,
        )
        if peers != self._peers or self._is_upkeep:
            await routes.install(wanted)
            self._peers = peers
        self._is_upkeep = False
        rules.read_events()
        if rules.modified_by:
            log.warning(
                "published ports were taken out of the kernel: putting them back",
                extra=fields(by=rules.modified_by),
            )
        await rules.apply(ruleset.build_table(wanted))
        self.unavailable_reason, self._stands = "", True
        before, self._there = self._there, entrances
        await asyncio.to_thread(_forget, before, entrances, self._newly_dead(peers))

    def _here(self) -> LocalState:
        tasks = list(self._tasks())
        here = {task.id for task, _ in tasks}
        self._closing &= here | self._discovery.tasks.keys()
        ended = {task.id for task, status in tasks if task_steps.is_terminal(status.state)}
        # A task that is still desired may be restarted under the same ID.
        self._closing -= {task.id for task, _ in tasks if task.id in ended and is_wanted_job(task)}
        processes = {task.id for task, _ in tasks if engine_of(task) is EngineKind.SUPERVISOR}
        running = ((task.id, status.container.pid) for task, status in tasks)
        self._deaf = self._hearing.unready_ports(
            running, plan.tcp_ports(self._discovery, self._node_id)
        )
        closed = frozenset(ended | self._closing)
        return LocalState(self._node_id, frozenset(processes), closed, self._deaf, self._addresses)

    def _processes(self) -> Iterable[tuple[api.Task, int]]:
        return ((task, status.container.pid) for task, status in self._tasks())

    def _roots(self) -> dict[int, str]:
        """The first process of each task, and its service."""
        return {pid: task.service_annotations.name for task, pid in self._processes() if pid}

    def _newly_dead(self, peers: Iterable[Peer]) -> list[str]:
        """Silent, and no manager expects anything of them any more."""
        network = plan.ingress_id(self._discovery)
        addresses = {
            node.id: node.addresses.get(network) for node in self._discovery.nodes.values()
        }
        alive = {addresses.get(task.node_id) for task in self._discovery.tasks.values()}
        dead = {peer.address for peer in peers if peer.address in self._silent - alive}
        new = dead - self._buried
        self._buried = dead
        return sorted(new)

    async def _watch_nodes(self, place: Attachment) -> None:
        def changed(silent: frozenset[str]) -> None:
            for address in silent - self._silent:
                log.warning(
                    "a node is silent: others get its connections", extra=fields(address=address)
                )
            for address in self._silent - silent:
                log.info("a node answers again", extra=fields(address=address))
            self._silent = silent
            self.refresh()

        await liveness.watch(place.device, place.node, lambda: self._asked, changed, self._clock)

    async def _watch_rules(self, rules: ManagedTable) -> None:
        while True:
            await rules.wait_modified()
            self.refresh()
            await self._clock.sleep(_FIRST_RETRY_SECONDS)  # two that undo each other's work


def _ingress_address(task: api.Task) -> str:
    """Where connections to its published ports reach it; empty for one that has none."""
    own = (one for one in task.networks if networks.is_ingress(one.network) and one.addresses)
    return next((one.addresses[0].partition("/")[0] for one in own), "")


def _forget(
    old: Iterable[PublishedPort], new: Iterable[PublishedPort], dead: Iterable[str]
) -> None:
    """Have the kernel ask the new rules about what waits, or goes, where nobody takes it."""
    places = plan.removed_backends(old, new)
    places |= {Backend("tcp", node=address, is_dead=True) for address in dead}
    if places:
        conntrack.delete_stale(places)
    known = {one.key for one in old}
    opened = [one.port for one in new if one.protocol == "udp" and one.key not in known]
    if opened:
        conntrack.delete_untranslated("udp", opened)
