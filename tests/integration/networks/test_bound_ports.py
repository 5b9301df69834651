"""A host process that listens on all addresses is reachable only at its port's bind address."""

import itertools
import os
import shutil
import signal
import sys
from collections.abc import Iterator

import pytest

from tests.integration.networks.cluster import Cluster, sh
from tests.support.network.networks import Host, NetNode, lan
from tests.support.nodes.cluster import wait
from workers.agent.executors.supervisor.isolation import cgroup_mount
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS

NODE, NODE_IPV6, SECOND_ADDRESS = "10.0.0.1", "fd77::1", "10.0.0.101"
SERVER = """
import os, select, socket, sys
address = "::", int(os.environ.get("PORT") or sys.argv[1])
udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
udp.bind(address)
tcp = socket.create_server(address, family=socket.AF_INET6, dualstack_ipv6=True)
reply = str(address[1]).encode()
while True:
    if udp in select.select([tcp, udp], [], [])[0]:
        udp.sendto(reply, udp.recvfrom(9)[1])
    else:
        tcp.accept()[0].send(reply)
"""
CLIENT = """
import socket, sys
address, port, protocol = sys.argv[1:]
kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
client = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
client.settimeout(2)
try:
    client.connect((address, int(port)))
    client.send(b"")
    print(client.recv(9).decode())
except OSError:
    print(0)
"""


def probe(host: Host, address: str, port: int, protocol: str = "tcp") -> int:
    """Return the port that the responding server listens on, or 0."""
    return int(sh(host, f"{sys.executable} -S - {address} {port} {protocol}", CLIENT))


def serve(cluster: Cluster, port: int, *flags: str) -> None:
    cluster.create(f"s{port}", 0, *flags, "host", sys.executable, "-Sc", SERVER, str(port))
    if "--auto-port" not in flags:
        wait(lambda: probe(cluster.nodes[0].host, "::1", port), "the server")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    if cgroup_mount() is None or not shutil.which("nft"):
        pytest.skip("requires cgroup v2 and nft")
    with lan() as net:
        hosts = [net.host() for _ in range(3)]
        for number, host in enumerate(hosts, 1):
            sh(host, f"ip address add fd77::{number}/64 dev lan0 nodad")
        sh(hosts[0], f"ip address add {SECOND_ADDRESS}/24 dev lan0")
        flags = ("--networks=auto", "--engine-addr=supervisor://")
        with NetNode(hosts[0], *flags) as manager, NetNode(hosts[1], *flags) as worker:
            manager.run()
            worker.join(manager.address, manager.worker_token)
            yield Cluster(net, [manager, worker], hosts[2])


@pytest.mark.parametrize(
    ("port", "binding", "expected"),
    [
        (9100, "127.0.0.1", set()),
        (9101, "lo", set()),
        (9102, SECOND_ADDRESS, {SECOND_ADDRESS}),
        (9103, "lan0", {NODE, NODE_IPV6, SECOND_ADDRESS}),
    ],
)
def test_host_mode_port_is_open_only_at_its_bind_address(cluster, port, binding, expected):
    publish = f"--publish=published={port},target={port},mode=host"
    serve(cluster, port, publish, f"--listen={port}/tcp={binding}")
    addresses = (NODE, NODE_IPV6, SECOND_ADDRESS)
    assert expected == {address for address in addresses if probe(cluster.outsider, address, port)}


@pytest.mark.parametrize(
    ("published", "target", "protocol", "flags"),
    [
        (9000, 9000, "tcp", ()),
        (9001, 9001, "udp", ()),
        (9002, 82, "tcp", ()),
        (9003, 83, "udp", ("--label=swarmd.isolate=false",)),
        (9004, 84, "tcp", ("--auto-port",)),
    ],
)
def test_loopback_port_is_closed_to_other_machines(cluster, published, target, protocol, flags):
    serve(cluster, target, f"--publish=127.0.0.1:{published}:{target}/{protocol}", *flags)
    for node in cluster.nodes:
        wait(lambda node=node: probe(node.host, "127.0.0.1", published, protocol), "the mesh")
    actual = probe(cluster.nodes[0].host, "127.0.0.1", published, protocol)
    for port in {published, actual}:
        for address in (NODE, NODE_IPV6):
            assert not probe(cluster.outsider, address, port, protocol)
    assert probe(cluster.outsider, NODE, actual, "tcp" if protocol == "udp" else "udp")


def test_chosen_port_is_open_only_through_the_published_port(cluster):
    serve(cluster, 85, "--publish=9005:85", "--auto-port")
    for address in (NODE, NODE_IPV6):
        wait(lambda address=address: probe(cluster.outsider, address, 9005), "the mesh")
        assert not probe(cluster.outsider, address, probe(cluster.outsider, address, 9005))


@pytest.mark.parametrize(
    ("port", "keys", "state"), [(6379, "", "closed"), (6380, "network_mode: host", "open")]
)
def test_unpublished_listener_of_a_stack_is_named(cluster, tmp_path, port, keys, state):
    node = cluster.nodes[0]
    (tmp_path / "server.py").write_text(SERVER)
    (tmp_path / "compose.yml").write_text(f"""
        services:
          cache:
            image: host
            user: root
            command: {sys.executable} -S {tmp_path}/server.py {port}
            deploy: {{placement: {{constraints: [node.id=={node.id}]}}}}
            x-swarmd: {{health_tcp: {port}}}
            {keys}
    """)
    result = node.ctl("stack", "deploy", "-c", f"{tmp_path}/compose.yml", state)
    assert result.returncode == 0, result.stderr
    for output in (result.stderr, node.swarmd("status", f"{state}_cache").stdout):
        text = f"{port}, {port}/udp (not published, {state} to other machines)"
        assert text in " ".join(output.split())
    for address, protocol in itertools.product((NODE, NODE_IPV6), ("tcp", "udp")):
        assert bool(probe(cluster.outsider, address, port, protocol)) == (state == "open")


def test_other_publication_of_the_same_target_stays_open(cluster):
    serve(cluster, 9010, "--publish=127.0.0.1:9010:9010", "--publish=9011:9010")
    for address in (NODE, NODE_IPV6):
        wait(lambda address=address: probe(cluster.outsider, address, 9011), "the open port")
        assert not probe(cluster.outsider, address, 9010)


def test_dynamically_published_port_is_restricted(cluster):
    serve(cluster, 9015, "--publish=target=9015", "--listen=0/tcp=127.0.0.1")
    assert not probe(cluster.outsider, NODE, 9015)


def test_changed_bind_address_applies_to_running_tasks(cluster):
    serve(cluster, 9020, "--publish=9021:9020")
    assert probe(cluster.outsider, NODE, 9020)
    cluster.ctl("service", "update", "--detach", "--listen=9021/tcp=127.0.0.1", "s9020")
    wait(lambda: not probe(cluster.outsider, NODE, 9020), "the restriction")
    cluster.ctl("service", "update", "--detach", "--label-rm=swarmd.listen", "s9020")
    wait(lambda: probe(cluster.outsider, NODE, 9020), "the end of the restriction")


def test_rules_exist_before_the_process_starts(cluster, tmp_path):
    output = tmp_path / "rules"
    script = f"{shutil.which('nft')} list ruleset >{output}.new; mv {output}.new {output}"
    cluster.create("early", 0, "--publish=127.0.0.1:9030:9031", "host", "sh", "-c", script)
    wait(output.exists, "the task")
    assert "tcp dport 9031" in output.read_text()


def test_port_stays_closed_across_an_agent_restart_and_a_flush(cluster):
    node = cluster.nodes[0]
    serve(cluster, 9040, "--publish=127.0.0.1:9040:9040")
    pid = node.worker_pid("agent")
    os.kill(pid, signal.SIGKILL)
    cluster.create("later", 0, "host", sys.executable, "-Sc", SERVER, "9041")

    def has_recovered() -> bool:
        assert not probe(cluster.outsider, NODE, 9040)
        return bool(probe(cluster.outsider, NODE, 9041))

    wait(has_recovered, "the new agent")
    sh(node.host, "nft flush ruleset")
    wait(lambda: not probe(cluster.outsider, NODE, 9040), "the restored rules")


@pytest.mark.parametrize(("address", "port"), [("127.0.0.1", 9050), (FORWARD_ADDRESS, 9051)])
def test_neighbour_cannot_route_to_a_loopback_port(cluster, address, port):
    serve(cluster, port, f"--publish=127.0.0.1:{port}:{port}")
    wait(lambda: f"tcp-{port}" in sh(cluster.nodes[0].host, "nft list ruleset"), "the mesh")
    neighbour = cluster.net.host()
    sh(neighbour, "ip address flush dev lo; echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet")
    sh(neighbour, f"ip route add {address} via {NODE}")
    assert not probe(neighbour, address, port)


def test_node_without_packet_filter_warns(cluster):
    with NetNode(cluster.net.host(), "--networks=off", "--engine-addr=supervisor://") as node:
        node.run()
        flags = ("--name=web", "--publish=127.0.0.1:9000:9000")
        result = node.ctl("service", "create", *flags, "host", "sleep", "1000")
        assert "is not restricted to 127.0.0.1" in result.stderr
        wait(lambda: "not enforced for web" in node.swarmd("status").stdout, "the warning")
