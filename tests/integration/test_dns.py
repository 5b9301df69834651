"""The server of names on a host of its own, asked by real resolvers."""

import contextlib
import os
import subprocess
import sys

import pytest

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode, FoundTask
from swarmd.state.dns_clients import DnsClient, DnsClients
from tests.support.cluster import wait
from tests.support.dns_server import NODE, DnsServerProcess, network, service
from tests.support.memory_cap import memory_cap
from tests.support.networks import lan
from tests.support.paths import ROOT

GATEWAY = "10.20.0.2"


def picture(*tasks: int) -> FollowResponse:
    """The service db of the stack shop, with tasks at these addresses."""
    return FollowResponse(
        complete=True,
        networks=[network("front")],
        nodes=[FoundNode(id=NODE, addresses={"front": GATEWAY})],
        services=[service("shop_db", "front", stack="shop"), service("other_db", "front")],
        tasks=[
            FoundTask(
                id=f"t{one}", service_id="shop_db", slot=one, addresses={"front": f"10.20.0.{one}"}
            )
            for one in tasks
        ],
    )


@pytest.fixture(scope="module")
def hosts():
    """A node with a network, and a container on that."""
    with lan() as net:
        node, container = net.host(), net.host()
        for command in (
            "link add sw1 type bridge",
            f"addr add {GATEWAY}/24 dev sw1",
            "link set sw1 up",
            f"link add to1 type veth peer eth0 netns {container.name}",
            "link set to1 master sw1 up",
        ):
            subprocess.run(["ip", "-n", node.name, *command.split()], check=True)
        for command in ("addr add 10.20.0.7/24 dev eth0", "link set eth0 up"):
            subprocess.run(["ip", "-n", container.name, *command.split()], check=True)
        yield node, container


@pytest.fixture(scope="module")
def started(hosts, tmp_path_factory):
    with DnsServerProcess(hosts[0], tmp_path_factory.mktemp("node"), picture()) as made:
        yield made


@pytest.fixture
def server(started):
    """It knows two tasks."""
    started.tell(picture(11, 12))
    wait(lambda: {"10.20.0.11", "10.20.0.12"} == started.found("shop_db"), "two tasks")
    return started


@contextlib.contextmanager
def background(command):
    """It runs until the block ends, and has said something when that begins."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=environment
    )
    try:
        assert process.stdout.readline()
        yield
    finally:
        process.kill()
        process.communicate()


def resolver(host, *arguments):
    """A name server of the host itself."""
    script = str(ROOT / "tests/fakes/host_resolver.py")
    return background(host.enter(sys.executable, script, *arguments))


def call(command):
    return subprocess.run(command, capture_output=True, check=False, timeout=20).returncode


def test_containers_and_host_processes_find_tasks_by_name(hosts, server):
    node, container = hosts
    both = {"10.20.0.11", "10.20.0.12"}
    assert both == server.found("shop_db", container) == server.found("shop_db", node)
    assert both == server.found("db.shop.swarm", container)
    shown = subprocess.run(
        container.enter("busybox", "nslookup", "12.db.shop.swarm", GATEWAY),
        capture_output=True,
        text=True,
        check=True,
    )
    assert "Address: 10.20.0.12" in shown.stdout


def test_a_process_is_known_by_the_address_that_it_asks_at(server):
    askers = DnsClients(server.state_dir.dns_clients)
    own = askers.register_process(server.state_dir.tasks / "t", DnsClient("shop", ["front"]))
    assert {"10.20.0.11", "10.20.0.12"} == server.found("db", at=own)
    assert set() == server.found("db", at="127.83.0.1")


def test_names_follow_what_the_agent_learns(server):
    server.tell(picture(13))
    wait(lambda: {"10.20.0.13"} == server.found("shop_db"), "the new task")
    server.tell(picture())
    wait(lambda: set() == server.found("shop_db"), "no task")


def test_more_tasks_than_a_packet_holds_are_told_by_tcp(server):
    server.tell(picture(*range(3, 250)))
    wait(lambda: 247 == len(server.found("shop_db")), "all of them")


def test_a_process_with_a_chosen_port_answers_at_its_services(hosts, server):
    own = ["ip", "-n", hosts[0].name, "addr", "add", "10.20.0.11", "dev", "sw1"]
    subprocess.run(own, check=True)
    told = picture(11)
    told.tasks[0].node_id = NODE
    told.tasks[0].chosen_ports[80] = 20001
    server.tell(told)
    fetch = "import urllib.request as r; print(r.urlopen('http://10.20.0.11', timeout=3).status)"
    with background(hosts[0].enter(sys.executable, "-u", "-m", "http.server", "20001")):
        wait(lambda: 0 == call(hosts[1].enter(sys.executable, "-c", fetch)), "its page")


def test_everything_else_is_asked_of_the_hosts_own_servers(hosts, server):
    """Which may listen on every address: port 53 of the node is theirs."""
    server.resolv_conf.write_text("nameserver 127.0.0.1\n")
    with resolver(hosts[0], "0.0.0.0"):
        assert {"192.0.2.1"} == server.found("example.com", hosts[1])
        assert {"10.20.0.11", "10.20.0.12"} == server.found("shop_db", hosts[1])


def test_a_resolver_that_asks_us_in_turn_is_found_out(hosts, server):
    server.resolv_conf.write_text("nameserver 127.0.0.1\n")
    with resolver(hosts[0], "127.0.0.1", GATEWAY):
        assert set() == server.found("example.com", hosts[1])


def test_questions_wait_while_the_server_restarts(hosts, server):
    """As a lost packet does, instead of being refused."""
    server.kill()
    with subprocess.Popen(
        server.resolve_command("shop_db", hosts[1]), stdout=subprocess.PIPE
    ) as asking:
        server.start()
        assert b"10.20.0.11" in asking.stdout.read()


def test_a_flushed_table_is_put_back(hosts, server):
    subprocess.run(hosts[0].enter("nft", "flush", "ruleset"), check=True)
    wait(lambda: server.found("shop_db"), "the redirect", 30)


def test_query_flood_is_refused_within_a_memory_cap(hosts, server):
    server.resolv_conf.write_text("nameserver 127.0.0.9\n")
    server.kill()
    server.start()
    script = str(ROOT / "tests/fakes/dns_flood.py")
    flood = hosts[0].enter(sys.executable, script, GATEWAY, "127.0.0.9")
    with memory_cap(server._process.pid, 64), background(flood):
        assert {"10.20.0.11", "10.20.0.12"} == server.found("shop_db", hosts[1])
