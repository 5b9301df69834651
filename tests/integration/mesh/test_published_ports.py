"""A published port works on every node and preserves the client's address."""

import pytest

from tests.support.mesh import MeshLan, mesh


@pytest.fixture(scope="module", params=["1", "0"], ids=["bridges-filtered", "bridges-plain"])
def net(tmp_path_factory, request):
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


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_every_node_serves_port_and_preserves_client_address(net: MeshLan, kind: str):
    first, second, third = net.nodes
    client = net.client.address
    assert {(CONTAINER, client), (PROCESS, client)} == set(net.probe(net.client, first, kind=kind))
    assert {(CONTAINER, client)} == set(net.probe(net.client, second, kind=kind)), "local first"
    assert {(PROCESS, client)} == set(net.probe(net.client, third, kind=kind))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_local_programs_connect_through_localhost_or_any_node(net: MeshLan, kind: str):
    first, second, third = net.nodes
    source = first.address
    assert {(CONTAINER, source), (PROCESS, source)} == set(net.probe(first, "127.0.0.1", kind=kind))
    assert {(PROCESS, "127.0.0.1")} == set(net.probe(third, "127.0.0.1", kind=kind))
    assert {(CONTAINER, second.address)} == set(net.probe(second, second, kind=kind))
    assert {(CONTAINER, first.address)} == set(net.probe(first, second, kind=kind))
    assert {CONTAINER, PROCESS} == responders(net.probe(second, first, kind=kind)), (
        "includes itself"
    )
    assert {CONTAINER, PROCESS} == responders(net.probe(third, first, kind=kind))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_container_reaches_its_own_service(net: MeshLan, kind: str):
    first, second, third = net.nodes
    server = net.servers[CONTAINER]
    assert {CONTAINER} == responders(net.probe(server, second, kind=kind)), (
        "hairpin through its node"
    )
    assert {CONTAINER, PROCESS} == responders(net.probe(server, first, kind=kind))
    assert {(PROCESS, second.address)} == set(net.probe(server, third, kind=kind))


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
