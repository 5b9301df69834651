"""The rule by which /swarmd-health reports that a node is cut off."""

import socket
from collections.abc import Iterator

import pytest

from swarmd.api.protos.proxy_pb2 import Site, SiteTable
from tests.fakes.clock import FakeClock
from workers.agent.networks.ingress import plan
from workers.agent.networks.ingress.plan import PublishedPort, Replica
from workers.agent.networks.proxy.health import Connectivity, Health

SITES = SiteTable(format=1, sites={"shop.internal": Site(port=30000)})


class Node:
    def __init__(self, *, was_cut_off: bool = False) -> None:
        self.has_manager = False
        self.replicas: list[tuple[str, int]] = []
        self.clock = FakeClock()
        connectivity = Connectivity(lambda: self.has_manager, lambda: self.replicas)
        self.health = Health(connectivity, self.clock, was_cut_off=was_cut_off)

    async def poll(self, seconds: int, table: SiteTable = SITES) -> list[bool]:
        """Return whether the node is cut off after each second."""
        results = []
        for _ in range(seconds):
            await self.health.check(table)
            results.append(self.health.is_cut_off(table))
            self.clock.advance(seconds=1)
        return results


@pytest.fixture
def replica() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        yield listener


@pytest.fixture
def dead_replica() -> Iterator[socket.socket]:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


@pytest.mark.parametrize("table", [SITES, SiteTable()], ids=["sites", "damaged cache"])
async def test_node_is_cut_off_after_ten_seconds(table):
    assert await Node().poll(12, table) == [False] * 10 + [True] * 2


async def test_leader_changes_do_not_add_up():
    node = Node()
    for _ in range(3):
        node.has_manager = False
        assert not any(await node.poll(9))
        node.has_manager = True
        assert not any(await node.poll(1))


async def test_one_listening_replica_is_enough(replica, dead_replica):
    node = Node()
    node.replicas = [dead_replica.getsockname(), replica.getsockname()]
    assert not any(await node.poll(12))
    replica.close()
    assert await node.poll(11) == [False] * 10 + [True]


async def test_earlier_result_holds_until_a_replica_accepts(dead_replica):
    node = Node(was_cut_off=True)
    node.replicas = [dead_replica.getsockname()]
    assert node.health.is_cut_off(SITES)
    assert all(await node.poll(12))
    dead_replica.listen()
    assert await node.poll(1) == [False]


async def test_node_with_a_manager_passes_and_contacts_no_replica(replica):
    node = Node(was_cut_off=True)
    node.has_manager, node.replicas = True, [replica.getsockname()]
    assert not node.health.is_cut_off(SITES)
    assert not any(await node.poll(12))
    with pytest.raises(BlockingIOError):
        replica.accept()


async def test_node_without_domains_passes():
    assert not any(await Node(was_cut_off=True).poll(12, SiteTable(format=1)))


def test_only_replicas_of_sites_on_reachable_nodes_are_tried():
    replicas = (
        Replica(("127.93.0.1",), "10.1.1.1", 80, node="10.1.0.2"),
        Replica(("127.93.0.2",), "10.1.1.2", 80, node="10.1.0.3"),
        Replica(("127.93.0.3", "127.93.0.4"), "10.1.1.3", 80),
        Replica((), "10.1.1.4", 80),
    )
    ports = [
        PublishedPort("tcp", 5432, "db", local_tasks=(("10.1.1.5", 5432),)),
        PublishedPort("tcp", 30000, "web", replicas=replicas),
    ]
    assert plan.list_site_replicas(ports, {"10.1.0.2"}) == [
        ("127.93.0.3", 30000),
        ("127.93.0.2", 30000),
    ]
