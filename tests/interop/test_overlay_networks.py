"""Overlay networks across three swarmd nodes, each with a standalone Docker Engine.

The first tests send continuous traffic to a stack of host processes and containers during updates,
drains and failures. The remaining tests check the network devices on each host.
"""

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from swarmd import api
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import ctl, task_address, task_addresses
from tests.interop.traffic_stack import (
    CLIENT_ADDRESS_PATH,
    RELAY_PATH,
    SECOND_ADDRESS,
    generate_traffic,
    write_compose_file,
)
from tests.support.network.networks import Host, Lan, NetNode, lan
from tests.support.network.packet_capture import capture_packets
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from workers.agent.networks.overlay.desired import VXLAN_IDS

pytestmark = pytest.mark.interop

SERVE = "cd $(mktemp -d); echo $0 >index.html; exec busybox httpd -f -p 80"
_PLAINTEXT = "confidential-data"
_RESPONSE_BYTES = 2_000_000
_SERVE_LARGE = (
    f"cd $(mktemp -d); yes $0 | head -c {_RESPONSE_BYTES} >index.html; exec busybox httpd -f -p 80"
)


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def nodes(net: Lan) -> Iterator[list[DockerBackedNode]]:
    """Provide three nodes. The first is the manager and has a second IP address."""
    with ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(3)]
        members = [stack.enter_context(DockerBackedNode(engine)) for engine in engines]
        manager, *workers = members
        manager.sh("ip", "address", "add", f"{SECOND_ADDRESS}/24", "dev", "lan0")
        manager.run()
        manager.set_heartbeat_period(15)  # the partitions in these tests must not move tasks
        token = manager.worker_token
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda worker: worker.join(manager.address, token), workers))
        yield members


@pytest.fixture(scope="module")
def client(net: Lan, nodes: list[DockerBackedNode]) -> Host:
    """Provide a host outside the cluster."""
    return net.host()


@pytest.fixture(scope="module")
def shop(nodes: list[DockerBackedNode], tmp_path_factory: pytest.TempPathFactory) -> str:
    """Deploy a stack whose services call each other, and return its name."""
    file = write_compose_file(tmp_path_factory.mktemp("shop"))
    ctl(nodes[0], "stack", "deploy", f"--compose-file={file}", "shop")
    return "shop"


@pytest.fixture(scope="module")
def front(nodes: list[DockerBackedNode]) -> str:
    """Create a network with containers on two nodes, and return its name."""
    ctl(nodes[0], "network", "create", "front")
    for name, node in zip(("here", "there"), nodes[:2], strict=True):
        serve(nodes[0], name, node)
    return "front"


@pytest.fixture(scope="module")
def encrypted(nodes: list[DockerBackedNode], front: str) -> str:
    """Create an encrypted network whose two containers are also on `front`. Return its name."""
    if missing := [tool for tool in ("wg", "wireguard-go") if shutil.which(tool) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    manager = nodes[0]
    ctl(manager, "network", "create", "--opt=encrypted", "hidden")
    for name, node in zip(("client", "server"), nodes[:2], strict=True):
        serve(
            manager,
            name,
            node,
            "--network=hidden",
            "--detach",
            script=_SERVE_LARGE,
            body=_PLAINTEXT,
        )
    return "hidden"


def serve(
    manager: NetNode,
    name: str,
    node: DockerBackedNode,
    *flags: str,
    image: str = "busybox",
    script: str = SERVE,
    body: str = "",
) -> None:
    """Start a web server on the node, attached to `front`, that serves `body` or its name."""
    ctl(
        manager,
        *("service", "create", f"--name={name}", "--network=front", f"--image={image}"),
        *("--stop-grace-period=1s", f"--constraint=node.id=={node.id}", *flags),
        f"--args=sh,-c,{script},{body or name}",
    )


def is_connected(nodes: list[DockerBackedNode]) -> bool:
    manager, worker, _ = nodes
    there = "there" in manager.http_get("here", task_address(manager, "there"))
    return there and "here" in worker.http_get("there", task_address(manager, "here"))


def can_download(manager: DockerBackedNode, network: str) -> bool:
    """Return whether the client container receives the full response over this network."""
    response = manager.http_get("client", task_address(manager, "server", network))
    return _RESPONSE_BYTES < len(response)


def tunnel_device(node: DockerBackedNode) -> str:
    """Return the node's WireGuard device, or an empty string if there is none."""
    links = node.sh("ip", "-br", "link").splitlines()
    return next((line.split()[0] for line in links if line.startswith("wg-")), "")


def bridges(node: DockerBackedNode) -> list[str]:
    """Return the node's overlay network bridges."""
    links = node.sh("ip", "-br", "link").splitlines()
    return [line.split()[0] for line in links if line.startswith("sw")]


def only_bridge(node: DockerBackedNode) -> str:
    """Wait until the node has exactly one overlay bridge, and return it."""
    wait(lambda: len(bridges(node)) == 1, "one network")
    return bridges(node)[0]


def test_stack_services_connect_by_name(client, nodes, shop, tmp_path):
    """Check every published port on every node, and that the client's address is preserved.

    Docker's embedded DNS server must resolve the names too, for programs that are configured with
    `resolver 127.0.0.11`.
    """
    manager = nodes[0]
    addresses = [node.host.address for node in nodes]

    def all_respond() -> bool:
        with generate_traffic(client, tmp_path / "traffic", addresses, RELAY_PATH) as traffic:
            wait(lambda: len(traffic.responses) > 12, "responses")
        return {client.address} == set(traffic.counts)

    wait(all_respond, "each port of each node")
    web = task_addresses(manager, "shop_web", "shop_front")
    assert 4 == len(set(web))
    output = manager.engine.docker(
        "exec", manager.container("shop_pages"), "nslookup", "tasks.web", "127.0.0.11"
    )
    assert all(address in output for address in web)


def test_continuous_traffic_survives_update_drain_and_partition(net, client, nodes, shop, tmp_path):
    """Only a request that is in flight when a host fails may be lost."""
    manager, second, third = nodes
    addresses = [node.host.address for node in nodes]
    with generate_traffic(client, tmp_path / "traffic", addresses, RELAY_PATH) as traffic:
        for service in ("shop_pages", "shop_web"):
            ctl(manager, "service", "update", "--force", service)
        ctl(manager, "node", "update", "--availability=drain", second.id)
        wait(lambda: second.id not in manager.tasks_by_node(""), "a drained node")
        assert {client.address} == set(traffic.counts)
    with generate_traffic(client, tmp_path / "dead", addresses[:2], CLIENT_ADDRESS_PATH) as traffic:
        wait(lambda: len(traffic.responses) > 20, "responses")
        with net.partition(third.host):
            wait(lambda: len(traffic.responses) > 500, "responses while a host is dead")
    lost = sum(count for response, count in traffic.counts.items() if response != client.address)
    assert lost <= 1, f"lost more than the in-flight request: {traffic.counts}"
    ctl(manager, "node", "update", "--availability=active", second.id)
    wait(lambda: manager.node(third.id).status.state == api.NodeStatus.State.READY, "state READY")


def test_port_is_published_only_on_requested_address(client, nodes, shop):
    def fetch(address: str) -> str:
        args = client.enter(
            "busybox", "wget", "-qO-", f"http://{address}:8081{CLIENT_ADDRESS_PATH}"
        )
        result = subprocess.run(args, capture_output=True, text=True, timeout=60, check=False)
        return result.stdout or result.stderr

    assert client.address == fetch(SECOND_ADDRESS)
    assert all("refused" in fetch(node.host.address) for node in nodes)


def test_unmatched_publish_address_is_reported(nodes):
    manager, message = (
        nodes[0],
        "port 82/tcp is not open on any node: no node is on a network with 10.9.9.",
    )
    args = ("--replicas=0", "--publish=10.9.9.9:82:82", "host", "sleep", "1")
    result = manager.ctl("service", "create", "--name=lost", *args)
    assert message in result.stderr
    assert message in ctl(manager, "explain", "lost")
    ctl(manager, "service", "rm", "lost")


def test_stack_removal_cleans_up_networks(nodes, shop):
    ctl(nodes[0], "stack", "rm", shop)
    for node in nodes:
        wait(lambda n=node: not bridges(n), "bridge removal")
        wait(
            lambda n=node: "shop" not in n.engine.docker("network", "ls"), "Docker network removal"
        )
        wait(lambda n=node: "swarmd" not in n.sh("iptables", "-S"), "firewall rule removal")


def test_containers_on_two_hosts_reach_each_other(nodes, front):
    """Check also that a host can reach a container on another host."""
    wait(lambda: is_connected(nodes), "a response from either side")
    address = task_address(nodes[0], "there")
    assert "there" in nodes[0].sh("busybox", "wget", "-qO-", f"http://{address}/")


def test_node_check_reports_full_connectivity(nodes, front):
    result = nodes[0].ctl("node", "check", "--image=busybox", "--timeout=40")
    assert (0, "all 3 nodes can reach each other\n") == (result.returncode, result.stdout), (
        result.stderr
    )


def test_network_survives_agent_restart(nodes, front):
    manager = nodes[0]
    show = ("ip", "-o", "link", "show", "dev", only_bridge(manager))
    before = manager.sh(*show)
    killed = manager.worker_pid("agent")
    os.kill(killed, signal.SIGKILL)
    assert is_connected(nodes)
    manager.wait_ready(without=killed)
    assert is_connected(nodes)
    assert before == manager.sh(*show)


def test_deleted_bridge_is_restored_and_logged(nodes, front):
    manager = nodes[0]
    bridge = only_bridge(manager)
    manager.sh("ip", "link", "del", bridge)
    wait(lambda: is_connected(nodes), "connectivity")
    assert f"missing: bridge {bridge}" in manager.log


@pytest.mark.parametrize(("network", "is_visible"), [("front", True), ("hidden", False)])
def test_only_unencrypted_traffic_is_visible_in_capture(nodes, encrypted, network, is_visible):
    manager, worker, _ = nodes
    wait(lambda: can_download(manager, network), "a response")
    networks = manager.call("ListNetworks", api.ListNetworksRequest()).networks
    (vni,) = (
        int(candidate.driver_state.options[VXLAN_IDS])
        for candidate in networks
        if candidate.spec.annotations.name == network
    )
    with capture_packets(worker.host) as packets:
        assert can_download(manager, network)
    assert _RESPONSE_BYTES < sum(map(len, packets))
    header = b"\x08\0\0\0" + vni.to_bytes(3) + b"\0"
    assert is_visible == any(_PLAINTEXT.encode() in packet for packet in packets)
    assert is_visible == any(header in packet for packet in packets), (
        "the VXLAN header must be encrypted too"
    )


def test_connectivity_returns_after_partition(net, nodes, front, encrypted):
    manager, worker, _ = nodes
    with net.partition(worker.host):
        assert "there" not in manager.http_get("here", task_address(manager, "there"))
    wait(lambda: is_connected(nodes) and can_download(manager, encrypted), "connectivity")


def test_peers_follow_node_address_change(nodes, front, encrypted):
    manager, worker, _ = nodes
    old, new = worker.host.address, "10.0.0.77"
    worker.sh("ip", "address", "del", f"{old}/24", "dev", "lan0")
    worker.sh("ip", "address", "add", f"{new}/24", "dev", "lan0")
    wait(lambda: new == manager.node(worker.id).status.addr, "its new address")
    wait(lambda: old not in manager.sh("bridge", "fdb", "show"), "removal of the old address")
    wait(lambda: is_connected(nodes) and can_download(manager, encrypted), "connectivity")


def test_tasks_attach_to_two_networks(nodes, front):
    """A host process has its own address on each network until it stops."""
    manager, worker, _ = nodes
    ctl(manager, "network", "create", "back")
    serve(manager, "both", worker, "--network=back")
    serve(manager, "behind", manager, "--network=back", image="host")
    (task,) = (task for task in manager.tasks() if task.service_annotations.name == "behind")
    addresses = [attachment.addresses[0].partition("/")[0] for attachment in task.networks]
    for address in addresses:
        wait(lambda a=address: "behind" in worker.http_get("both", a), "a response on each")
    assert "behind" in manager.http_get("here", addresses[0]), "unreachable from a local container"
    assert "in use by service" in manager.ctl("network", "rm", "back").stderr
    ctl(manager, "service", "rm", "both", "behind")
    list_addresses = ("ip", "-o", "-4", "address")
    wait(
        lambda: not any(f"{address}/" in manager.sh(*list_addresses) for address in addresses),
        "address removal",
    )
    wait(lambda: 0 == manager.ctl("network", "rm", "back").returncode, "its removal")
    wait(lambda: "back" not in worker.engine.docker("network", "ls"), "Docker network removal")


def test_tunnel_is_recreated_and_new_key_is_distributed(nodes, encrypted):
    manager, worker, _ = nodes
    key = worker.state_dir / "worker" / "wireguard.key"
    assert 0o600 == key.stat().st_mode & 0o777
    worker.sh("ip", "link", "del", tunnel_device(worker))
    wait(lambda: can_download(manager, encrypted), "connectivity")
    assert "UDP port" not in worker.log, "the closing tunnel is not a port conflict"
    before = worker.sh("wg", "show", tunnel_device(worker), "public-key")
    assert before in manager.sh("wg", "show", tunnel_device(manager), "peers")
    key.unlink()
    os.kill(worker.worker_pid("agent"), signal.SIGKILL)
    wait(
        lambda: before not in manager.sh("wg", "show", tunnel_device(manager), "peers"),
        "another key",
    )
    wait(lambda: can_download(manager, encrypted), "connectivity with the new key")


def test_unused_tunnel_is_removed(nodes, encrypted):
    manager = nodes[0]
    assert 0 == manager.ctl("service", "rm", "client", "server").returncode
    for node in nodes:
        wait(lambda n=node: not tunnel_device(n), "no tunnel")
    assert 0 == manager.ctl("network", "rm", "hidden").returncode


def test_networks_work_after_engine_restart(nodes, front):
    """The restart stops the engine's containers, so their replacements must attach."""
    worker = nodes[1]
    worker.engine.stop()
    worker.engine.start()
    wait(lambda: is_connected(nodes), "connectivity", 120)


def test_bridge_recreated_by_engine_is_removed_if_unused(nodes, front):
    """On startup, Docker creates a bridge for every network in its own state."""
    manager, worker, _ = nodes
    docker = worker.engine.docker
    (network,) = docker("network", "ls", "--filter=name=front", "--format={{.Name}}").split()
    docker("create", "--rm", f"--network={network}", "busybox", "true")  # removed on engine restart
    ctl(manager, "service", "rm", "here", "there")
    wait(lambda: not bridges(worker), "bridge removal")
    wait(lambda: not docker("ps", "-aq", "--filter=name=there").strip(), "container removal")
    worker.engine.stop()
    worker.engine.start()
    wait(lambda: network not in docker("network", "ls"), "Docker network removal")
    wait(lambda: not bridges(worker), "bridge removal")


def test_leave_removes_network_devices_and_rules(nodes, front):
    manager, worker, _ = nodes
    serve(manager, "last", worker)
    assert bridges(worker)
    leave = worker.argv("leave")  # a subprocess, so that cleanup runs in the worker's namespace
    subprocess.run(leave, env=worker.environment, cwd=ROOT, check=True, timeout=60)
    assert not bridges(worker)
    assert "swarmd" not in worker.sh("iptables", "-S")
    assert "front" not in worker.engine.docker("network", "ls")
