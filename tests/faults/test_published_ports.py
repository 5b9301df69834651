"""Published ports while agents, tasks, hosts and firewalls fail: who is connected stays connected,
and who asks is answered.
"""

import subprocess
import time

import pytest

from tests.support.cluster import wait
from tests.support.mesh import MeshLan, Server, mesh


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    with mesh(tmp_path_factory.mktemp("mesh"), nodes=3) as made:
        for node in made.nodes[1:]:
            made.process(node)
        yield made


@pytest.fixture
def net(made: MeshLan):
    """The first node has no task of its own, the others have one each."""
    made.publish(8080, *two(made))
    return made


def two(net: MeshLan) -> list[Server]:
    return list(net.servers.values())[:2]


def test_open_connections_outlive_the_agent_and_any_change(net: MeshLan):
    first, second, _ = net.nodes
    servers = two(net)
    with net.connect(net.client, first) as there, net.connect(net.client, second) as here:
        assert there.read_line()
        assert here.read_line()
        for number in range(10):
            for node in net.nodes:
                node.program.kill()
                node.program.communicate()
            assert ["a", "b"] == [there.echo("a"), here.echo("b")]
            assert 2 == len(net.probe(net.client, first, count=2))
            for node in net.nodes:
                net.start(node)
            if number % 5 == 0:
                net.publish(8080, servers[number % 2])
                net.publish(9000 + number, *servers, name="other")
                assert ["c", "d"] == [there.echo("c"), here.echo("d")]


def test_a_task_that_is_to_stop_gets_no_new_connections(net: MeshLan):
    """Not even from nodes that have not heard of it; those that it has go on."""
    first, second, _ = net.nodes
    other, leaving = two(net)[1], net.container(second)
    net.publish(8080, leaving, other)
    with net.connect(net.client, second) as before:
        assert before.read_line().startswith(leaving.address)
        assert second.send_command("close", leaving.task.id) < 3
        answers = net.probe(net.client, first, count=8) + net.probe(net.client, second)
        assert {(other.address, net.client.address)} == set(answers)
        assert "still" == before.echo("still")
    assert second.send_command("close", "another") < 0.1, "whoever is not published just stops"


def test_a_dead_host_costs_a_client_one_try(net: MeshLan):
    first, second, _ = net.nodes
    gone, other = two(net)
    assert {gone.address, other.address} == {who for who, _ in net.probe(net.client, first)}
    with net.net.partition(second.host):
        slowest = 0.0
        for _ in range(20):
            started = time.monotonic()
            assert [other.address] == [
                who for who, _ in net.probe(net.client, first, count=1, seconds=5)
            ]
            slowest = max(slowest, time.monotonic() - started)
        assert slowest < 3, "a client sends its first packet again after one second"
    wait(
        lambda: gone.address in {who for who, _ in net.probe(net.client, first)},
        "the host that is back",
    )


def test_rules_that_somebody_flushed_are_put_back_and_that_is_said(net: MeshLan):
    first = net.nodes[0]
    subprocess.run(first.enter("nft", "flush", "ruleset"), check=True)
    wait(lambda: "putting them back" in first.log.read_text(), "a word in the log")
    wait(lambda: net.probe(net.client, first, count=1, seconds=1)[0][1] != "-", "an answer")
    assert 'by="nft (process' in first.log.read_text()


def test_a_port_that_another_program_has_is_left_to_it_and_named(net: MeshLan):
    first = net.nodes[0]
    with net.run_python(first, "-m", "http.server", "8080") as pid:
        wait(lambda: f"(process {pid})" in first.log.read_text(), "its name", 20)
        # Each line is written when the agent has looked; the rules follow.
        wait(lambda: "HTTP" in net.http(net.client, first), "its answer")
    wait(lambda: "free again" in first.log.read_text(), "the end of it", 20)
    wait(lambda: net.client.address == net.probe(net.client, first, count=1)[0][1], "an answer")


def test_who_sends_without_end_is_led_to_a_living_task(net: MeshLan):
    """UDP has no connections: the kernel takes what one port sends for one, for ever."""
    first = net.nodes[0]
    leaving, other = two(net)
    net.publish(8080, leaving)
    assert (
        leaving.address == net.probe(net.client, first, count=1, kind="udp", source_port=5000)[0][0]
    )
    net.publish(8080, other)
    assert (
        other.address == net.probe(net.client, first, count=1, kind="udp", source_port=5000)[0][0]
    )
