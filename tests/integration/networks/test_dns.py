"""Query the DNS server in a network namespace with real resolvers."""

import contextlib
import os
import subprocess
import sys

import pytest

from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode, FoundTask
from swarmd.state.dns_clients import DnsClient, DnsClients
from tests.support.faults.memory_cap import memory_cap
from tests.support.network.dns_server import NODE, DnsServerProcess, network, service
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT

GATEWAY = "10.20.0.2"


def discovery_state(*slots: int) -> FollowResponse:
    """Build the state of service shop_db, with a task at 10.20.0.<slot> for each slot."""
    return FollowResponse(
        complete=True,
        networks=[network("front")],
        nodes=[FoundNode(id=NODE, addresses={"front": GATEWAY})],
        services=[service("shop_db", "front", stack="shop"), service("other_db", "front")],
        tasks=[
            FoundTask(
                id=f"t{slot}",
                service_id="shop_db",
                slot=slot,
                addresses={"front": f"10.20.0.{slot}"},
            )
            for slot in slots
        ],
    )


@pytest.fixture(scope="module")
def hosts():
    """Provide a node with a bridge network and a container attached to it."""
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
def shared_server(hosts, tmp_path_factory):
    with DnsServerProcess(hosts[0], tmp_path_factory.mktemp("node"), discovery_state()) as process:
        yield process


@pytest.fixture
def server(shared_server):
    """Provide the server with two tasks registered."""
    shared_server.write_state(discovery_state(11, 12))
    wait(lambda: {"10.20.0.11", "10.20.0.12"} == shared_server.resolve("shop_db"), "two tasks")
    return shared_server


@contextlib.contextmanager
def background(command):
    """Run a command for the duration of the block, after waiting for its first output line."""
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
    """Run a fake upstream DNS server on the host."""
    script = str(ROOT / "tests/fakes/host_resolver.py")
    return background(host.enter(sys.executable, script, *arguments))


def call(command):
    return subprocess.run(command, capture_output=True, check=False, timeout=20).returncode


def test_containers_and_host_processes_resolve_service_names(hosts, server):
    node, container = hosts
    expected = {"10.20.0.11", "10.20.0.12"}
    assert expected == server.resolve("shop_db", container) == server.resolve("shop_db", node)
    assert expected == server.resolve("db.shop.swarm", container)
    result = subprocess.run(
        container.enter("busybox", "nslookup", "12.db.shop.swarm", GATEWAY),
        capture_output=True,
        text=True,
        check=True,
    )
    assert "Address: 10.20.0.12" in result.stdout


def test_host_process_is_identified_by_its_nameserver_address(server):
    clients = DnsClients(server.state_dir)
    address = clients.register_process(server.state_dir.tasks / "t", DnsClient("shop", ["front"]))
    assert {"10.20.0.11", "10.20.0.12"} == server.resolve("db", nameserver=address)
    assert set() == server.resolve("db", nameserver="127.83.0.1")


def test_records_follow_discovery_updates(server):
    server.write_state(discovery_state(13))
    wait(lambda: {"10.20.0.13"} == server.resolve("shop_db"), "the new task")
    server.write_state(discovery_state())
    wait(lambda: set() == server.resolve("shop_db"), "no task")


def test_large_response_falls_back_to_tcp(server):
    server.write_state(discovery_state(*range(3, 250)))
    wait(lambda: 247 == len(server.resolve("shop_db")), "all addresses")


def test_service_port_is_redirected_to_assigned_port(hosts, server):
    add_address = ["ip", "-n", hosts[0].name, "addr", "add", "10.20.0.11", "dev", "sw1"]
    subprocess.run(add_address, check=True)
    state = discovery_state(11)
    state.tasks[0].node_id = NODE
    state.tasks[0].chosen_ports[80] = 20001
    server.write_state(state)
    fetch = "import urllib.request as r; print(r.urlopen('http://10.20.0.11', timeout=3).status)"
    with background(hosts[0].enter(sys.executable, "-u", "-m", "http.server", "20001")):
        wait(lambda: 0 == call(hosts[1].enter(sys.executable, "-c", fetch)), "a response")


def test_other_names_are_forwarded_upstream(hosts, server):
    """Check also that the host's DNS server can bind port 53 on all addresses."""
    server.resolv_conf.write_text("nameserver 127.0.0.1\n")
    with resolver(hosts[0], "0.0.0.0"):
        assert {"192.0.2.1"} == server.resolve("example.com", hosts[1])
        assert {"10.20.0.11", "10.20.0.12"} == server.resolve("shop_db", hosts[1])


def test_forwarding_loop_is_detected(hosts, server):
    server.resolv_conf.write_text("nameserver 127.0.0.1\n")
    with resolver(hosts[0], "127.0.0.1", GATEWAY):
        assert set() == server.resolve("example.com", hosts[1])


def test_queries_survive_server_restart(hosts, server):
    """Queries must be dropped and retried during the restart, not refused."""
    server.kill()
    with subprocess.Popen(
        server.resolve_command("shop_db", hosts[1]), stdout=subprocess.PIPE
    ) as lookup:
        server.start()
        assert b"10.20.0.11" in lookup.stdout.read()


def test_flushed_redirect_rules_are_restored(hosts, server):
    subprocess.run(hosts[0].enter("nft", "flush", "ruleset"), check=True)
    wait(lambda: server.resolve("shop_db"), "the redirect", 30)


def test_query_flood_is_refused_within_a_memory_cap(hosts, server):
    server.resolv_conf.write_text("nameserver 127.0.0.9\n")
    server.kill()
    server.start()
    script = str(ROOT / "tests/fakes/dns_flood.py")
    flood = hosts[0].enter(sys.executable, script, GATEWAY, "127.0.0.9")
    with memory_cap(server._process.pid, 64), background(flood):
        assert {"10.20.0.11", "10.20.0.12"} == server.resolve("shop_db", hosts[1])


def test_host_name_server_at_dockers_address_is_not_redirected(hosts, server):
    assert {"10.20.0.11"} == server.resolve("11.db.shop.swarm", nameserver="127.0.0.11")
    server.resolv_conf.write_text("nameserver 127.0.0.11\n")
    server.kill()
    server.start()
    with resolver(hosts[0], "127.0.0.11"):
        assert {"192.0.2.1"} == server.resolve("example.com", hosts[1])
