"""Virtual IPs balance the connections of containers and host processes in the kernel."""

import subprocess
from collections import Counter

import pytest

from tests.support.network.mesh import VIRTUAL_IP, MeshLan, mesh
from tests.support.nodes.cluster import wait

CONTAINER, PROCESS = "10.255.1.1", "10.255.1.2"


@pytest.fixture(scope="module", params=["1", "0"], ids=["hardened", "plain"])
def shared_net(tmp_path_factory, request):
    """Yield a node with a container, and a node with a host process and a client container."""
    with mesh(tmp_path_factory.mktemp("vip"), nodes=2) as net:
        for node in net.nodes:
            node.sysctl("bridge/bridge-nf-call-iptables", request.param)
            node.sysctl("ipv4/conf/all/arp_ignore", request.param)
            node.sysctl("ipv4/conf/all/rp_filter", request.param)
        first, second = net.nodes
        net.container(first)
        net.process(second)
        net.container(second)
        yield net


@pytest.fixture
def net(shared_net: MeshLan):
    shared_net.publish(8080, shared_net.servers[CONTAINER], shared_net.servers[PROCESS])
    return shared_net


def shares(net: MeshLan, source, port: int = 80, **options) -> Counter[str]:
    return Counter(server for server, _ in net.probe(source, VIRTUAL_IP, port, **options))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_every_client_reaches_all_tasks_equally(net: MeshLan, kind: str):
    for source in (*net.nodes, *net.servers.values()):
        assert {CONTAINER: 2, PROCESS: 2} == shares(net, source, kind=kind)


def test_container_is_balanced_by_its_own_node(net: MeshLan):
    container = net.servers[CONTAINER]
    clients = {client for _, client in net.probe(container, VIRTUAL_IP, 80)}
    assert {container.node.peer.address} == clients


def test_service_without_tasks_refuses_connections(net: MeshLan):
    """Neither the host's listener on port 80 nor another service's published port may respond."""
    net.publish(8080)
    net.publish(9090, net.servers[CONTAINER], name="other")
    for source in net.servers.values():
        for port in (80, 9090):
            assert {"ConnectionRefusedError": 1} == shares(net, source, port, count=1)


def test_udp_flow_moves_to_remaining_task(net: MeshLan):
    for address in (CONTAINER, PROCESS, CONTAINER):
        net.publish(8080, net.servers[address])
        for source in net.servers.values():
            assert {address: 1} == shares(net, source, kind="udp", source_port=5000, count=1)


def test_unreachable_node_is_excluded_until_it_recovers(net: MeshLan):
    first, second = net.nodes
    with net.net.partition(second.host):
        assert {CONTAINER: 4} == shares(net, first, seconds=10)
    wait(lambda: PROCESS in shares(net, first), "traffic to the recovered node")


def test_flushed_rules_are_restored(net: MeshLan):
    first = net.nodes[0]
    subprocess.run(first.enter("nft", "flush", "ruleset"), check=True)
    wait(lambda: shares(net, first) == {CONTAINER: 2, PROCESS: 2}, "responses")


def test_host_outside_network_cannot_connect(net: MeshLan):
    route = ("ip", "route", "replace", VIRTUAL_IP, "via", net.nodes[0].address)
    subprocess.run(net.client.enter(*route), check=True)
    assert {"TimeoutError": 1} == shares(net, net.client, count=1, seconds=0.3)
