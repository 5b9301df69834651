"""Early detection of dead hosts, on a simulated network."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.node_loss_pb2 import FollowProbesRequest, ReportProbesRequest
from swarmd.rules.settings import kinds
from swarmd.security.identity import WORKER, Caller
from swarmd.store import Store
from swarmd.system.network.ping import Pinger
from tests.support.nodes.cluster import wait
from tests.unit.manager.dispatcher.agents import DOWN, Cluster, run_pending
from workers.manager.dispatcher.host_probes import ROUND_SECONDS, probe_address

A, B, C, D = HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4")


class Network:
    """The leader's pinger, and agents that answer its requests but send no heartbeats."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.silent_to_leader: set[str] = set()
        self.silent_to_peers: set[str] = set()
        self.hung_agents: set[str] = set()
        self.tasks: list[asyncio.Task] = []
        self._replies: set[str] = set()

    def send(self, addresses):
        self._replies |= set(addresses) - self.silent_to_leader
        return set(addresses)

    def receive(self):
        replies, self._replies = self._replies, set()
        return replies

    def close(self):
        pass

    async def add_node(self, address: str) -> None:
        agent = await self.cluster.agent(address)
        agent.context.caller = Caller(address, WORKER, "cluster", f"{address}:1", local=False)
        description = api.NodeDescription()
        kinds.describe(description)
        await agent.register(engine=description.engine)
        self.tasks.append(asyncio.create_task(self._witness(address, agent.context)))

    async def _witness(self, address, context):
        server = self.cluster.dispatcher.node_loss
        async for request in server.FollowProbes(FollowProbesRequest(), context):
            if address not in self.hung_agents:
                asked = set(request.addresses)
                report = ReportProbesRequest(
                    reachable=asked - self.silent_to_peers, unreachable=asked & self.silent_to_peers
                )
                await server.ReportProbes(report, context)

    def power_off(self, *addresses):
        for state in (self.silent_to_leader, self.silent_to_peers, self.hung_agents):
            state.update(addresses)

    async def down_after(self, seconds: float) -> set[str]:
        for _ in range(round(seconds / ROUND_SECONDS)):
            await run_pending()
            self.cluster.clock.advance(seconds=ROUND_SECONDS)
            await run_pending()
        await run_pending()
        return {host for host in HOSTS if self.cluster.node(host).status.state == DOWN}


@pytest.fixture
async def network(cluster: Cluster):
    network = Network(cluster)
    for address in HOSTS:
        await network.add_node(address)
    network.silent_to_leader.add(D)  # behind a firewall from the start
    network.tasks.append(asyncio.create_task(cluster.dispatcher.probes.run(network)))
    await network.down_after(1)
    yield network
    for task in network.tasks:
        task.cancel()
    await asyncio.gather(*network.tasks, return_exceptions=True)


async def test_dead_host_is_down_after_three_seconds(network):
    network.power_off(A)
    assert set() == await network.down_after(2)
    assert {A} == await network.down_after(1.5)
    assert "the host is unreachable" in network.cluster.node(A).status.message


@pytest.mark.parametrize(
    ("silent_to_leader", "silent_to_peers", "hung_agents"),
    [
        pytest.param((), (), (A,), id="hung agent"),
        pytest.param((A,), (), (A,), id="peers reach the host"),
        pytest.param((A,), (A,), (), id="new firewall rule"),
        pytest.param((D,), (D,), (D,), id="never answered"),
        pytest.param((A,), (A,), HOSTS, id="no witness"),
        pytest.param(HOSTS, (), HOSTS, id="leader is cut off"),
        pytest.param((A, B), (A, B), (A, B), id="leader is in the minority"),
    ],
)
async def test_weak_evidence_leaves_the_deadline_alone(
    network, silent_to_leader, silent_to_peers, hung_agents
):
    network.silent_to_leader.update(silent_to_leader)
    network.silent_to_peers.update(silent_to_peers)
    network.hung_agents.update(hung_agents)
    assert set() == await network.down_after(11)


async def test_frozen_leader_counts_one_missed_probe(network):
    network.power_off(A)
    await network.down_after(ROUND_SECONDS)
    network.cluster.clock.advance(seconds=10)
    network.silent_to_leader.discard(A)
    assert set() == await network.down_after(1.5)


async def test_longer_heartbeat_period_extends_the_probes(network):
    cluster = network.cluster
    (stored,) = cluster.store.view().clusters.find()
    await cluster.edit(
        "clusters",
        stored.id,
        lambda copy: copy.spec.dispatcher.heartbeat_period.CopyFrom(times.duration(7)),
    )
    network.power_off(A)
    assert set() == await network.down_after(8)
    assert {A} == await network.down_after(2)


async def test_new_leader_knows_that_the_previous_one_answered(network, monkeypatch):
    manager = api.NodeRole.MANAGER
    await network.cluster.edit("nodes", A, lambda node: setattr(node, "role", manager))
    with monkeypatch.context() as follower:
        follower.setattr(Store, "is_writable", False)
        await network.down_after(1)
        network.power_off(A)
        assert set() == await network.down_after(3)
    assert {A} == await network.down_after(2)


def test_probe_address():
    node = api.Node(status={"addr": "127.0.0.1"}, manager_status={"addr": "[fd00::1]:4242"})
    assert "" == probe_address(node)  # an older agent would not answer a direct request
    kinds.describe(node.description)
    assert "fd00::1" == probe_address(node)
    node.manager_status.addr = "example.com:4242"
    assert "" == probe_address(node)


def test_kernel_answers_a_ping():
    pinger = Pinger()
    try:
        if not pinger.send(["127.0.0.1"]):
            pytest.skip("this user is not permitted to ping")
        wait(lambda: {"127.0.0.1"} == pinger.receive(), "the reply")
    finally:
        pinger.close()
