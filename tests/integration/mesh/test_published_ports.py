"""A published port answers on every node, and whoever answers sees who asked."""

import pytest

from tests.support.mesh import MeshLan, mesh


@pytest.fixture(scope="module", params=["1", "0"], ids=["bridges-filtered", "bridges-plain"])
def net(tmp_path_factory, request):
    """No task on the first node, a container on the second, a host process on the third.

    Docker, Kubernetes or nobody may have the kernel ask the firewall about frames within bridges.
    """
    with mesh(tmp_path_factory.mktemp("mesh"), nodes=3) as made:
        for node in made.nodes:
            node.sysctl("bridge/bridge-nf-call-iptables", request.param)
        _, second, third = made.nodes
        made.publish(8080, made.container(second), made.process(third))
        yield made


CONTAINER, PROCESS = "10.255.1.1", "10.255.1.2"


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_a_client_is_answered_by_every_node_and_seen_as_itself(net: MeshLan, kind: str):
    first, second, third = net.nodes
    client = net.client.address
    assert {(CONTAINER, client), (PROCESS, client)} == set(net.probe(net.client, first, kind=kind))
    assert {(CONTAINER, client)} == set(net.probe(net.client, second, kind=kind)), "own tasks first"
    assert {(PROCESS, client)} == set(net.probe(net.client, third, kind=kind))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_programs_of_a_node_reach_it_at_localhost_and_at_any_node(net: MeshLan, kind: str):
    first, second, third = net.nodes
    own = first.address
    assert {(CONTAINER, own), (PROCESS, own)} == set(net.probe(first, "127.0.0.1", kind=kind))
    assert {(PROCESS, "127.0.0.1")} == set(net.probe(third, "127.0.0.1", kind=kind))
    assert {(CONTAINER, second.address)} == set(net.probe(second, second, kind=kind))
    assert {(CONTAINER, first.address)} == set(net.probe(first, second, kind=kind))
    assert {CONTAINER, PROCESS} == who(net.probe(second, first, kind=kind)), "and back to itself"
    assert {CONTAINER, PROCESS} == who(net.probe(third, first, kind=kind))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_a_container_reaches_its_own_service_and_even_itself(net: MeshLan, kind: str):
    first, second, third = net.nodes
    server = net.servers[CONTAINER]
    assert {CONTAINER} == who(net.probe(server, second, kind=kind)), "itself, by way of its node"
    assert {CONTAINER, PROCESS} == who(net.probe(server, first, kind=kind))
    assert {(PROCESS, second.address)} == set(net.probe(server, third, kind=kind))


def test_two_nodes_pass_on_connections_that_differ_in_nothing_else(tmp_path):
    """A client may ask two nodes from one port of its own; both lead to the same task."""
    with mesh(tmp_path, nodes=3) as net:
        first, second, third = net.nodes
        server = net.container(third)
        net.publish(8080, server)
        with net.connect(net.client, first, source_port=40000) as one:
            assert f"{server.address} {net.client.address}" == one.read_line()
            with net.connect(net.client, second, source_port=40000) as other:
                assert f"{server.address} {net.client.address}" == other.read_line()
                assert ["a", "b", "c"] == [one.echo("a"), other.echo("b"), one.echo("c")]


def who(answers: list[tuple[str, str]]) -> set[str]:
    return {answer for answer, _ in answers}
