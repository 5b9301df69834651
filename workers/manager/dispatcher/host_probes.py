"""Early detection of dead hosts, with pings and the evidence of other nodes.

A missing heartbeat may only mean that the agent is busy, hung or restarting, so its deadline is
long. A ping is answered by the kernel. A node is reported before its deadline if:

- its host answered earlier, and has now missed several probes in a row;
- another node has confirmed that it gets no answer either, and none has received one;
- its agent has not responded to a direct request, as it would if a firewall dropped the pings;
- most hosts still answer, so the fault is not at the leader.

Probes are counted, not timed, so a stalled leader accuses no node. Followers probe the other
managers, which lets a new leader detect the death of the previous one.
"""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.node_loss_pb2 import FollowProbesResponse, ReportProbesRequest
from swarmd.common.clock import Clock
from swarmd.rpc.sockets import split_host_port
from swarmd.rules.networking import addresses
from swarmd.store import Committed, Select, Store, Watcher, get_cluster
from swarmd.system.network.ping import Pinger
from workers.manager.dispatcher import heartbeats
from workers.manager.dispatcher.sessions import Feeds, Sessions

ROUND_SECONDS: Final = 0.5
_MIN_MISSED: Final = 5
_SILENT_AFTER: Final = 2
_CONFIRMATION_ROUNDS: Final = 3  # a witness needs about a second
_WITNESSES: Final = 3
_HOSTS_PER_ROUND: Final = 200  # in addition to those that have missed a probe
_MAX_ADDRESSES: Final = 200  # per request to a witness


@dataclass(slots=True)
class _Suspect:
    """A node whose host has stopped answering."""

    since: float
    missed: int = 0
    asked_at: int | None = None  # the value of `missed` when witnesses were last asked
    witnesses: set[str] = field(default_factory=set)
    is_confirmed: bool = False


def probe_address(node: api.Node) -> str:
    """Return the IP address at which to probe a node, or "" if it is not probed."""
    is_up = not (nodes.is_down(node) or nodes.announced_shutdown(node))
    if not is_up or nodes.is_foreign(node):
        return ""
    # A manager's agent connects to it over loopback.
    for text in (node.status.addr, split_host_port(node.manager_status.addr)[0]):
        address = addresses.parse(text)
        if address is not None and not (address.is_loopback or address.is_unspecified):
            return str(address)
    return ""


def missed_limit(period: float) -> int:
    """Return how many probes a dead host has missed. A longer heartbeat timeout adds to it."""
    extra = heartbeats.GRACE_PERIODS * max(0.0, period - heartbeats.DEFAULT_PERIOD_SECONDS)
    return _MIN_MISSED + math.ceil(extra / ROUND_SECONDS)


class HostProbes:
    """A component that runs on every manager. On the leader, `on_dead` receives node IDs."""

    def __init__(
        self,
        store: Store,
        sessions: Sessions,
        on_dead: Callable[[str], None],
        *,
        own_id: str,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._store = store
        self._sessions = sessions
        self._on_dead = on_dead
        self._own_id = own_id
        self._clock = clock
        self._rng = rng
        self._addresses: dict[str, str] = {}
        self._managers: set[str] = set()
        self._rotation: deque[str] = deque()
        self._answering: set[str] = set()
        self._suspects: dict[str, _Suspect] = {}
        self._has_hosts = asyncio.Event()
        self._feeds = Feeds()

    def silent(self) -> set[str]:
        """Return the nodes whose hosts have stopped answering."""
        return {key for key, suspect in self._suspects.items() if suspect.missed >= _SILENT_AFTER}

    async def run(self, pinger: Pinger | None = None) -> None:
        """Probe the hosts until cancelled."""
        with contextlib.closing(pinger or Pinger()) as client:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._store.follow(self._follow_nodes, Select(api.Node)))
                while True:
                    await self._has_hosts.wait()
                    await self._run_round(client)

    async def requests(
        self, node_id: str, check_leader: Callable[[], None]
    ) -> AsyncIterator[FollowProbesResponse]:
        """Yield the probe requests for one agent, until `check_leader` raises."""
        check_leader()
        with self._feeds.open(node_id) as feed:
            while True:
                await feed.wait()
                check_leader()
                yield FollowProbesResponse(addresses=feed.take(_MAX_ADDRESSES))

    def close_streams(self) -> None:
        """Make every stream call its `check_leader`."""
        self._feeds.wake_all()

    def record_report(self, node_id: str, report: ReportProbesRequest) -> None:
        """Apply an agent's results, which also prove that its own node is alive."""
        reachable, unreachable = set(report.reachable), set(report.unreachable)
        for suspect_id, suspect in list(self._suspects.items()):
            address, was_asked = self._addresses[suspect_id], node_id in suspect.witnesses
            if suspect_id == node_id or (was_asked and address in reachable):
                self._distrust(suspect_id)
            elif was_asked and address in unreachable:
                suspect.is_confirmed = True

    async def _follow_nodes(self, watcher: Watcher) -> None:
        self._refresh({*self._addresses, *(node.id for node in self._store.view().nodes.find())})
        async for events in watcher:
            self._refresh(event.object.id for event in events if not isinstance(event, Committed))

    def _refresh(self, node_ids: Iterable[str]) -> None:
        for node_id in node_ids:
            node = self._store.view().nodes.get(node_id)
            address = "" if node is None or node_id == self._own_id else probe_address(node)
            is_manager = bool(address) and nodes.is_manager(node)
            (self._managers.add if is_manager else self._managers.discard)(node_id)
            if address != self._addresses.get(node_id, ""):
                self._distrust(node_id)
                self._addresses.pop(node_id, None)
                if address:
                    self._addresses[node_id] = address
        (self._has_hosts.set if self._addresses else self._has_hosts.clear)()

    def _distrust(self, node_id: str) -> None:
        """Ignore a host's silence until it has answered again."""
        self._answering.discard(node_id)
        self._suspects.pop(node_id, None)

    async def _run_round(self, pinger: Pinger) -> None:
        targets = {node_id: self._addresses[node_id] for node_id in self._choose_targets()}
        sent_at = self._clock.monotonic()
        sent = pinger.send(set(targets.values()))
        await self._clock.sleep(ROUND_SECONDS)
        replied = pinger.receive()
        for node_id, address in targets.items():
            if address != self._addresses.get(node_id):
                continue
            if address in replied:
                self._answering.add(node_id)
                self._suspects.pop(node_id, None)
            elif address in sent and node_id in self._answering:
                self._suspects.setdefault(node_id, _Suspect(sent_at)).missed += 1
        if self._suspects and self._store.is_writable:
            self._judge()

    def _choose_targets(self) -> set[str]:
        if not self._store.is_writable:
            for node_id in self._answering - self._managers:  # left from a time as the leader
                self._distrust(node_id)
            return set(self._managers)
        if not self._rotation:
            self._rotation.extend(self._addresses)
        count = min(_HOSTS_PER_ROUND, len(self._rotation))
        batch = {self._rotation.popleft() for _ in range(count)}
        return {*filter(self._addresses.get, batch), *self._managers, *self._suspects}

    def _judge(self) -> None:
        cluster = get_cluster(self._store.view()) or api.Cluster()
        limit = missed_limit(heartbeats.configured_period(cluster))
        is_minority = 2 * len(self.silent()) <= len(self._answering)
        to_confirm = []
        for node_id, suspect in list(self._suspects.items()):
            if self._sessions.last_call(node_id) > suspect.since + ROUND_SECONDS:
                self._distrust(node_id)
            elif not is_minority:
                # Witnesses that are cut off with the leader would confirm every suspicion.
                suspect.missed = min(suspect.missed, _SILENT_AFTER)
                suspect.asked_at, suspect.is_confirmed = None, False
            elif suspect.is_confirmed and suspect.missed >= limit:
                self._on_dead(node_id)
            elif _needs_witnesses(suspect, limit):
                to_confirm.append(node_id)
        if to_confirm:
            self._ask_witnesses(to_confirm)

    def _ask_witnesses(self, suspect_ids: list[str]) -> None:
        candidates = sorted(
            node_id
            for node_id in self._addresses
            if node_id in self._feeds and node_id not in self._suspects
        )
        self._rng.shuffle(candidates)
        # A node that cannot reach the leader may still have a session through another manager.
        witnesses = sorted(candidates, key=lambda node_id: node_id not in self._managers)
        del witnesses[_WITNESSES:]
        for node_id in suspect_ids:
            suspect = self._suspects[node_id]
            suspect.witnesses.update(witnesses)
            suspect.asked_at = suspect.missed if witnesses else None
            self._feeds.wake(node_id)
        for witness in witnesses:
            self._feeds.wake(witness, *(self._addresses[node_id] for node_id in suspect_ids))


def _needs_witnesses(suspect: _Suspect, limit: int) -> bool:
    if suspect.asked_at is None:
        return suspect.missed >= limit - _CONFIRMATION_ROUNDS
    return suspect.missed >= suspect.asked_at + _CONFIRMATION_ROUNDS
