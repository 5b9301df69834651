"""Isolation of containers, in a cluster of one node with Docker Engine and one without."""

import shutil
from collections.abc import Iterator

import pytest

from tests.integration.networks.cluster import connects
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import ctl, task_address
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.interop

SERVE = "cd $(mktemp -d); echo response >index.html; exec busybox httpd -f -p 80"


@pytest.fixture(scope="module")
def manager() -> Iterator[DockerBackedNode]:
    with (
        lan() as net,
        docker_host(net) as engine,
        DockerBackedNode(engine) as node,
        NetNode(net.host(), "--networks=auto", "--engine-addr=supervisor://") as worker,
    ):
        node.run()
        worker.join(node.address, node.worker_token)
        yield node


def test_container_reaches_only_its_own_network(manager):
    for network in ("front", "back"):
        ctl(manager, "network", "create", network)
    services = [("web", "front", "busybox"), ("api", "back", "busybox"), ("db", "back", "host")]
    for port, (name, network, image) in enumerate(services, 8080):
        ctl(
            manager,
            *("service", "create", f"--name={name}", f"--network={network}"),
            *(f"--publish={port}:80", "--restart-condition=none"),
            *("--constraint=node.role==manager", image, "sh", "-c", SERVE),
        )
    wait(lambda: "response" in manager.http_get("api", "db"), "a response within the network")
    addresses = [
        task_address(manager, name, network)
        for name in ("api", "db")
        for network in ("back", "ingress")
    ]
    assert all(addresses)
    for address in (*addresses, manager.host.address):
        assert "response" not in manager.http_get("web", address), address
    for port in (8080, 8081, 8082):
        request = rf"printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 10 {manager.host.address} {port}"
        output = manager.engine.docker("exec", manager.container("web"), "sh", "-c", request)
        assert "response" in output, port
        # The containers' default route, and so their response, does not use the ingress network.
        assert connects(manager.host, "127.0.0.1", port), port


def test_private_network_connects_to_containers_on_its_network_only(manager):
    ctl(manager, "network", "create", "team")
    for name, *flags in (
        ("box", "--network=team", "busybox"),
        ("unattached", "busybox"),
        ("process", "--network=team", "--private-network", "host"),
    ):
        options = (f"--name={name}", "--update-monitor=100ms", "--constraint=node.role==manager")
        ctl(manager, "service", "create", *options, *flags, "sh", "-c", SERVE)
    wait(lambda: "response" in manager.http_get("box", "process"), "a response from the process")

    def get(address):
        return manager.ctl_process("exec", "process", "curl", "-sm5", f"http://{address}").stdout

    assert get("box") == "response\n"
    template = "--format={{.NetworkSettings.Networks.bridge.IPAddress}}"
    address = manager.engine.docker("inspect", template, manager.container("unattached")).strip()
    assert manager.sh("curl", "-sm5", f"http://{address}") == "response\n"
    assert get(address) == ""


def test_node_check_includes_nodes_without_docker(manager):
    assert ctl(manager, "node", "check") == "all 2 nodes can reach each other\n"


@pytest.mark.skipif(not shutil.which("nginx"), reason="not installed: nginx")
def test_container_reaches_the_proxy_of_its_node(manager):
    manager.ctl("service", "rm", "db")  # from the first test
    wait(lambda: not connects(manager.host, "127.0.0.1", 80), "a free port")
    ctl(manager, "proxy", "enable", "--constraint=node.role==manager")
    options = ("--name=site", "--update-monitor=100ms", "--constraint=node.role==manager")
    domain = ("--domains=shop.internal", "--domain-port=80")
    ctl(manager, "service", "create", *options, *domain, "busybox", "sh", "-c", SERVE)
    pid = manager.engine.docker("inspect", "--format={{.State.Pid}}", manager.container("site"))
    curl = f"curl -skm5 --connect-to ::{manager.host.address}: https://shop.internal"
    script = f"nsenter -n -t {pid.strip()} {curl} || true"
    wait(lambda: manager.sh("sh", "-c", script) == "response\n", "the container's own site")
