"""Published ports with IPv6 clients and with nodes that joined over IPv6."""

import subprocess
from collections import Counter

import pytest

from tests.support.network.mesh import MeshLan, mesh
from tests.support.nodes.cluster import wait

CONTAINER, PROCESS = "10.255.1.1", "10.255.1.2"


@pytest.fixture(scope="module")
def net(tmp_path_factory):
    with mesh(tmp_path_factory.mktemp("ipv6"), nodes=2) as network:
        first, second = network.nodes
        for number, host in enumerate((first, second, network.client, first), 1):
            add = ("ip", "address", "add", f"fd77::{number}/64", "dev", "lan0", "nodad")
            subprocess.run(host.enter(*add), check=True)
        first.advertised, second.advertised = "fd77::1", "fd77::2"
        network.publish(8080, network.container(first), network.process(second))
        for address in ("fd77::1", "fd77::2"):
            wait(lambda address=address: PROCESS in shares(network, address), address)
        yield network


def shares(net: MeshLan, address: str, port: int = 8080, **options) -> Counter[str]:
    return Counter(server for server, _ in net.probe(net.client, address, port, **options))


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_every_address_serves_published_port(net: MeshLan, kind: str):
    for address in ("fd77::1", "fd77::2", "fd77::4", *(node.address for node in net.nodes)):
        assert {CONTAINER: 2, PROCESS: 2} == shares(net, address, kind=kind)


def test_clients_appear_as_node_rather_than_localhost(net: MeshLan):
    second = net.nodes[1]
    replies = net.probe(net.client, "fd77::2") + net.probe(second, "::1")
    assert {second.address} == {client for _, client in replies}


def test_udp_flow_stays_with_one_task(net: MeshLan):
    assert shares(net, "fd77::1", kind="udp", source_port=5000) in ({CONTAINER: 4}, {PROCESS: 4})


def test_unpublished_port_is_refused(net: MeshLan):
    assert {"ConnectionRefusedError": 4} == shares(net, "fd77::2", 80)


def test_other_program_keeps_its_ipv6_port(net: MeshLan):
    script = (
        "import socket\n"
        "server = socket.create_server(('fd77::4', 8080), family=socket.AF_INET6)\n"
        "while True: server.accept()[0].send(b'other -')"
    )
    with net.run_python(net.nodes[0], "-c", script):
        wait(lambda: shares(net, "fd77::4") == {"other": 4}, "the other program's response")
        assert {CONTAINER: 2, PROCESS: 2} == shares(net, "fd77::1")
