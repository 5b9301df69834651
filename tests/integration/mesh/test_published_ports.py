"""A published port works on every node and preserves the client's address."""

from collections import Counter

import pytest

from tests.support.network.mesh import VIRTUAL_IP, MeshLan, mesh


@pytest.fixture(scope="module", params=["1", "0"], ids=["bridges-filtered", "bridges-plain"])
def shared_net(tmp_path_factory, request):
    """Yield three nodes: one without tasks, one with a container and one with a host process.

    Both settings of bridge-nf-call-iptables are tested, because Docker or Kubernetes may enable it.
    """
    with mesh(tmp_path_factory.mktemp("mesh"), nodes=3) as network:
        for node in network.nodes:
            node.sysctl("bridge/bridge-nf-call-iptables", request.param)
        _, second, third = network.nodes
        network.publish(8080, network.container(second), network.process(third))
        yield network


CONTAINER, PROCESS = "10.255.1.1", "10.255.1.2"


@pytest.fixture
def net(shared_net: MeshLan):
    shared_net.publish(8080, shared_net.servers[CONTAINER], shared_net.servers[PROCESS])
    return shared_net


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_every_node_balances_evenly_and_preserves_client_address(net: MeshLan, kind: str):
    client = net.client.address
    for node in net.nodes:
        replies = Counter(net.probe(net.client, node, kind=kind))
        assert {(CONTAINER, client): 2, (PROCESS, client): 2} == replies


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_prefer_local_uses_other_nodes_only_without_local_task(net: MeshLan, kind: str):
    net.publish(8080, net.servers[CONTAINER], net.servers[PROCESS], prefer_local=True)
    expected = [{CONTAINER, PROCESS}, {CONTAINER}, {PROCESS}]
    assert expected == [responders(net.probe(net.client, node, kind=kind)) for node in net.nodes]
    assert expected == [
        responders(net.probe(node, VIRTUAL_IP, 80, kind=kind)) for node in net.nodes
    ]


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_local_programs_connect_through_localhost_or_any_node(net: MeshLan, kind: str):
    first, second, _ = net.nodes
    for target in ("127.0.0.1", second):
        replies = set(net.probe(first, target, kind=kind))
        assert {(CONTAINER, first.address), (PROCESS, first.address)} == replies
    for source in net.nodes:
        for target in ("127.0.0.1", *net.nodes):
            assert {CONTAINER, PROCESS} == responders(net.probe(source, target, kind=kind))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_container_reaches_its_own_service(net: MeshLan, kind: str):
    for node in net.nodes:
        replies = net.probe(net.servers[CONTAINER], node, kind=kind)
        assert {CONTAINER, PROCESS} == responders(replies)


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_replicas_on_one_node_get_equal_shares(net: MeshLan, kind: str):
    third = net.nodes[2]
    extra = net.process(third, 9000 + len(net.servers))
    net.publish(8080, net.servers[CONTAINER], net.servers[PROCESS], extra)
    paths = [(net.client, node, 8080) for node in net.nodes]
    paths += [(node, VIRTUAL_IP, 80) for node in net.nodes]
    for path in paths:
        shares = Counter(server for server, _ in net.probe(*path, count=6, kind=kind))
        assert {CONTAINER: 2, PROCESS: 2, extra.address: 2} == shares


def test_identical_tuples_forwarded_by_two_nodes_stay_separate(tmp_path):
    """A client uses the same source port for two nodes that both forward to the same task."""
    with mesh(tmp_path, nodes=3) as net:
        first, second, third = net.nodes
        server = net.container(third)
        net.publish(8080, server)
        with net.connect(net.client, first, source_port=40000) as first_conn:
            assert f"{server.address} {net.client.address}" == first_conn.read_line()
            with net.connect(net.client, second, source_port=40000) as second_conn:
                assert f"{server.address} {net.client.address}" == second_conn.read_line()
                assert ["a", "b", "c"] == [
                    first_conn.echo("a"),
                    second_conn.echo("b"),
                    first_conn.echo("c"),
                ]


def responders(replies: list[tuple[str, str]]) -> set[str]:
    return {responder for responder, _ in replies}
