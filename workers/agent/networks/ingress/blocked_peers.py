"""Report the nodes that are up, but that the routing mesh and the virtual IPs cannot reach.

The usual cause is a firewall. This sends nothing itself: it reads the results of their probes.
"""

import asyncio
from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import networks
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched
from swarmd.config import DEFAULT_DATA_PATH_PORT
from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.networks.ingress.plan import Attachment
from workers.agent.networks.view import RoutingView
from workers.common.reconcile import report_problem

BLOCKED_SECONDS: Final = 60.0
"""Much longer than the managers need to notice a node that is down."""
_POLL_SECONDS: Final = 1.0
_MAX_LISTED: Final = 3


class Route(NamedTuple):
    """A peer, and the UDP port that carries a network's traffic to it."""

    peer: str
    port: int


def find_silent(
    view: RoutingView, node: api.Node, unreachable: AbstractSet[str]
) -> dict[Route, bool]:
    """Map each silent route to whether its peer is up. Only a running task proves a bridge."""
    served = {
        (task.node_id, network_id)
        for task in view.tasks.values()
        if task.unhealthy or not task.starting
        for network_id in task.addresses
    }
    port = node.VXLANUDPPort or DEFAULT_DATA_PATH_PORT
    ports = {
        item.network.id: port + 1
        for item in node.attachments
        if networks.is_encrypted(item.network.spec)
    }
    return {
        Route(f"{peer.hostname} ({peer.host})", ports.get(network_id, port)): peer.is_up
        for peer in view.nodes.values()
        for network_id, address in peer.addresses.items()
        if address in unreachable and (peer.id, network_id) in served
    }


def describe(routes: Collection[Route]) -> str:
    if not routes:
        return ""
    peers = sorted({route.peer for route in routes})
    if peers[_MAX_LISTED:]:
        peers[_MAX_LISTED:] = [f"{len(peers) - _MAX_LISTED} more"]
    ports = " and ".join(f"{port}/udp" for port in sorted({route.port for route in routes}))
    return (
        f"overlay network traffic to {', '.join(peers)} is blocked: allow port {ports} in every"
        " firewall between the nodes, and then run `swarmd doctor` on each for any other rules"
    )


class BlockedPeers:
    """The problem, which lasts until a peer replies or has no more tasks on the network."""

    def __init__(self, view: Watched[RoutingView], clock: Clock) -> None:
        self._view = view
        self._clock = clock
        self._unreachable: dict[Attachment, frozenset[str]] = {}
        self._changed = asyncio.Event()

    def record(self, attachment: Attachment, unreachable: frozenset[str]) -> None:
        """Store the addresses that do not reply on a network."""
        if unreachable:
            self._unreachable[attachment] = unreachable
            self._changed.set()
        else:
            self._unreachable.pop(attachment, None)

    async def run(self, node: Callable[[], api.Node], is_connected: Callable[[], bool]) -> None:
        """Run until cancelled. This is idle while all peers reply."""
        while True:
            await self._changed.wait()
            since: dict[Route, float] = {}
            blocked: set[Route] = set()
            while self._unreachable or blocked:
                now, unreachable = self._clock.monotonic(), self._unreachable.values()
                silent = find_silent(self._view.value, node(), set[str]().union(*unreachable))
                # Without a manager, the view does not show that a peer has gone down.
                up = [route for route, is_up in silent.items() if is_up and is_connected()]
                since = {route: since.get(route, now) for route in up}
                blocked &= silent.keys()
                blocked |= {route for route in since if now - since[route] >= BLOCKED_SECONDS}
                report_problem(ProblemKind.NETWORK, describe(blocked), source="blocked peers")
                await self._clock.sleep(_POLL_SECONDS)
            self._changed.clear()
