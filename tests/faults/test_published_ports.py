"""Published ports keep serving connections while agents, tasks, hosts and firewalls fail."""

import subprocess

import pytest

from tests.support.network.mesh import MeshLan, Server, mesh
from tests.support.nodes.cluster import wait


@pytest.fixture(scope="module")
def shared_mesh(tmp_path_factory):
    with mesh(tmp_path_factory.mktemp("mesh"), nodes=3) as shared_mesh:
        for node in shared_mesh.nodes[1:]:
            shared_mesh.process(node)
        yield shared_mesh


@pytest.fixture
def net(shared_mesh: MeshLan):
    """Publish a service with one task on every node except the first."""
    shared_mesh.publish(8080, *backends(shared_mesh))
    return shared_mesh


def backends(net: MeshLan) -> list[Server]:
    return list(net.servers.values())[:2]


def test_connections_survive_agent_restarts_and_backend_changes(net: MeshLan):
    first, second, _ = net.nodes
    servers = backends(net)
    with net.connect(net.client, first) as remote, net.connect(net.client, second) as local:
        assert remote.read_line()
        assert local.read_line()
        for number in range(10):
            for node in net.nodes:
                node.program.kill()
                node.program.communicate()
            assert ["a", "b"] == [remote.echo("a"), local.echo("b")]
            assert 2 == len(net.probe(net.client, first, count=2))
            for node in net.nodes:
                net.start(node)
            if number % 5 == 0:
                net.publish(8080, servers[number % 2])
                net.publish(9000 + number, *servers, name="other")
                assert ["c", "d"] == [remote.echo("c"), local.echo("d")]


def test_draining_task_gets_no_new_connections(net: MeshLan):
    """Check nodes with stale state too, and that existing connections stay open."""
    first, second, _ = net.nodes
    other, draining = backends(net)[1], net.container(second)
    net.publish(8080, draining, other, prefer_local=True)
    with net.connect(net.client, second) as existing:
        assert existing.read_line().startswith(draining.address)
        assert second.send_command("close", draining.task.id) < 3
        responses = net.probe(net.client, first, count=8) + net.probe(net.client, second)
        assert {(other.address, net.client.address)} == set(responses)
        assert "still" == existing.echo("still")
    assert second.send_command("close", "another") < 0.1, "an unpublished task needs no draining"


def test_draining_node_returns_connections_to_entry_node(net: MeshLan):
    _, second, third = net.nodes
    other, draining = backends(net)[1], net.container(second)
    net.publish(8080, draining, other)
    second.send_command("close", draining.task.id)
    assert [(other.address, net.client.address)] * 4 == net.probe(net.client, third)


def test_connections_to_dead_host_are_retried_on_another(net: MeshLan):
    first, second, _ = net.nodes
    unreachable, other = backends(net)
    assert {unreachable.address, other.address} == {
        server for server, _ in net.probe(net.client, first)
    }
    with net.net.partition(second.host):
        for _ in range(20):
            assert [other.address] == [
                server for server, _ in net.probe(net.client, first, count=1, seconds=5)
            ]
    wait(
        lambda: unreachable.address in {server for server, _ in net.probe(net.client, first)},
        "traffic to the recovered host",
    )


def test_flushed_rules_are_restored_and_logged(net: MeshLan):
    first = net.nodes[0]
    subprocess.run(first.enter("nft", "flush", "ruleset"), check=True)
    wait(lambda: "nftables rules were modified" in first.log.read_text(), "the log message")
    wait(lambda: net.probe(net.client, first, count=1, seconds=1)[0][1] != "-", "a response")
    assert 'by="nft (process' in first.log.read_text()


def test_port_used_by_another_program_is_skipped_and_logged(net: MeshLan):
    first = net.nodes[0]
    with net.run_python(first, "-m", "http.server", "8080") as pid:
        wait(lambda: f"(process {pid})" in first.log.read_text(), "the conflict warning")
        # The agent logs each change before it updates the rules.
        wait(lambda: "HTTP" in net.http(net.client, first), "the other program's response")
    wait(lambda: "available again" in first.log.read_text(), "the conflict to clear")
    wait(lambda: net.client.address == net.probe(net.client, first, count=1)[0][1], "a response")


def test_udp_flow_moves_to_remaining_task(net: MeshLan):
    """Reuse one source port, which conntrack would otherwise pin to the old task forever."""
    first = net.nodes[0]
    draining, other = backends(net)
    net.publish(8080, draining)
    assert (
        draining.address
        == net.probe(net.client, first, count=1, kind="udp", source_port=5000)[0][0]
    )
    net.publish(8080, other)
    assert (
        other.address == net.probe(net.client, first, count=1, kind="udp", source_port=5000)[0][0]
    )
