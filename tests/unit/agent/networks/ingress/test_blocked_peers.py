"""A peer that the probes cannot reach is a problem only if it is up for a whole minute."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import FoundNode, FoundTask
from swarmd.common.concurrency import Watched, background
from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.fakes.clock import FakeClock
from workers.agent.common.problems import Problems
from workers.agent.networks.ingress.blocked_peers import BlockedPeers
from workers.agent.networks.ingress.plan import Attachment, Peer
from workers.agent.networks.view import RoutingView
from workers.common.reconcile import reporting_to

BRIDGE = Attachment("sw1", Peer("", "10.1.0.1"))


class Node:
    """A node whose one peer has a task, and does not reply."""

    def __init__(self):
        self.peer = FoundNode(
            id="b", host="192.0.2.2", hostname="two", is_up=True, addresses={"net": "10.1.0.2"}
        )
        self.task = FoundTask(id="t", node_id="b", addresses={"net": "10.1.0.9"})
        self.own, self.is_connected = api.Node(), True
        self.clock, self.problems = FakeClock(), Problems()
        view = RoutingView(nodes={"b": self.peer}, tasks={"t": self.task})
        self.blocked = BlockedPeers(Watched(view), self.clock)
        self.blocked.record(BRIDGE, frozenset({"10.1.0.2"}))

    async def problem_after(self, seconds):
        for _ in range(seconds):
            self.clock.advance(seconds=1)
            for _ in range(5):
                await asyncio.sleep(0)
        return self.problems.current.get(ProblemKind.NETWORK, "")


@pytest.fixture
async def node():
    node = Node()
    with reporting_to(node.problems.set):
        async with background(node.blocked.run(lambda: node.own, lambda: node.is_connected)):
            yield node


async def test_problem_begins_after_a_minute_and_ends_with_a_reply(node):
    assert not await node.problem_after(58)
    assert "to two (192.0.2.2) is blocked: allow port 4789/udp" in await node.problem_after(4)
    node.blocked.record(BRIDGE, frozenset())
    assert not await node.problem_after(2)
    assert not node.clock.sleepers


async def test_encrypted_network_names_the_port_of_wireguard(node):
    node.own.VXLANUDPPort = 5000
    network = node.own.attachments.add().network
    network.id, network.spec.driver_config.options[networks.ENCRYPTED] = "net", ""
    assert "5001/udp" in await node.problem_after(62)


@pytest.mark.parametrize(
    ("part", "field", "value"),
    [("peer", "is_up", False), ("task", "starting", True), ("", "is_connected", False)],
)
async def test_minute_counts_only_while_the_peer_should_reply(node, part, field, value):
    target = getattr(node, part, node)
    await node.problem_after(50)
    setattr(target, field, value)
    assert not await node.problem_after(100)
    setattr(target, field, not value)
    assert not await node.problem_after(50)
    assert await node.problem_after(12)


async def test_restart_does_not_end_the_problem_but_the_loss_of_the_tasks_does(node):
    await node.problem_after(62)
    node.is_connected = node.peer.is_up = False
    assert await node.problem_after(5)
    node.task.addresses.clear()
    assert not await node.problem_after(2)
