"""Three hosts of ours, each with a Docker Engine that is in no swarm: one network for all they run.

First a stack of host processes and containers, and a client that asks every node without a pause
while they are updated, drained and lost; then what a network is on each host.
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
from tests.interop.traffic_stack import (
    CLIENT_ADDRESS_PATH,
    RELAY_PATH,
    SECOND_ADDRESS,
    generate_traffic,
    write_compose_file,
)
from tests.support.cluster import wait
from tests.support.networks import Host, Lan, NetNode, lan
from tests.support.packet_capture import capture_packets
from tests.support.paths import ROOT
from workers.agent.networks.overlay.desired import VXLAN_IDS

pytestmark = pytest.mark.interop

SERVE = "cd $(mktemp -d); echo $0 >index.html; exec busybox httpd -f -p 80"
_WORDS = "not-for-everybody"
_MUCH = 2_000_000
_TELL = f"cd $(mktemp -d); yes $0 | head -c {_MUCH} >index.html; exec busybox httpd -f -p 80"


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as made:
        yield made


@pytest.fixture(scope="module")
def nodes(net: Lan) -> Iterator[list[DockerBackedNode]]:
    """The first is the manager, and has a second address."""
    with ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(3)]
        made = [stack.enter_context(DockerBackedNode(one)) for one in engines]
        manager, *workers = made
        manager.sh("ip", "address", "add", f"{SECOND_ADDRESS}/24", "dev", "lan0")
        manager.run()
        token = manager.worker_token
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda one: one.join(manager.address, token), workers))
        yield made


@pytest.fixture(scope="module")
def client(net: Lan, nodes: list[DockerBackedNode]) -> Host:
    """A host that has nothing of ours."""
    return net.host()


@pytest.fixture(scope="module")
def shop(nodes: list[DockerBackedNode], tmp_path_factory: pytest.TempPathFactory) -> str:
    """A stack whose parts ask each other; its name."""
    file = write_compose_file(tmp_path_factory.mktemp("shop"))
    ctl(nodes[0], "stack", "deploy", f"--compose-file={file}", "shop")
    return "shop"


@pytest.fixture(scope="module")
def front(nodes: list[DockerBackedNode]) -> str:
    """A network with a container on two of the nodes; its name."""
    ctl(nodes[0], "network", "create", "front")
    for name, node in zip(("here", "there"), nodes[:2], strict=True):
        serve(nodes[0], name, node)
    return "front"


@pytest.fixture(scope="module")
def hidden(nodes: list[DockerBackedNode], front: str) -> str:
    """An encrypted network with a container on two nodes, which are on `front` too; its name."""
    if missing := [one for one in ("wg", "wireguard-go") if shutil.which(one) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    manager = nodes[0]
    ctl(manager, "network", "create", "--opt=encrypted", "hidden")
    for name, node in zip(("asker", "teller"), nodes[:2], strict=True):
        serve(manager, name, node, "--network=hidden", "--detach", script=_TELL, words=_WORDS)
    return "hidden"


def ctl(manager: NetNode, *words: str) -> str:
    done = manager.ctl(*words)
    assert 0 == done.returncode, done.stderr
    return done.stdout


def serve(
    manager: NetNode,
    name: str,
    node: DockerBackedNode,
    *flags: str,
    image: str = "busybox",
    script: str = SERVE,
    words: str = "",
) -> None:
    """A web server on that node, on the network front, which answers with its name or `words`."""
    ctl(
        manager,
        *("service", "create", f"--name={name}", "--network=front", f"--image={image}"),
        *("--stop-grace-period=1s", f"--constraint=node.id=={node.id}", *flags),
        f"--args=sh,-c,{script},{words or name}",
    )


def addresses_of(manager: NetNode, service: str, network: str = "front") -> list[str]:
    """Of its running tasks."""
    return [
        each.addresses[0].partition("/")[0]
        for one in manager.tasks()
        for each in one.networks
        if (one.service_annotations.name, each.network.spec.annotations.name) == (service, network)
        and one.status.state == one.desired_state == api.TaskState.RUNNING
    ]


def address_of(manager: NetNode, service: str, network: str = "front") -> str:
    """Empty where it has no running task."""
    return next(iter(addresses_of(manager, service, network)), "")


def both_ways(nodes: list[DockerBackedNode]) -> bool:
    manager, worker, _ = nodes
    there = "there" in manager.http_get("here", address_of(manager, "there"))
    return there and "here" in worker.http_get("there", address_of(manager, "here"))


def told(manager: DockerBackedNode, network: str) -> bool:
    """Whether the one container has all that the other has to say, by that network."""
    answer = manager.http_get("asker", address_of(manager, "teller", network))
    return _MUCH < len(answer)


def tunnel_of(node: DockerBackedNode) -> str:
    """Its WireGuard device; empty where it has none."""
    links = node.sh("ip", "-br", "link").splitlines()
    return next((line.split()[0] for line in links if line.startswith("wg-")), "")


def devices_of(node: DockerBackedNode) -> list[str]:
    """The bridges of its networks."""
    links = node.sh("ip", "-br", "link").splitlines()
    return [line.split()[0] for line in links if line.startswith("sw")]


def device_of(node: DockerBackedNode) -> str:
    """That of its only network, once others are gone."""
    wait(lambda: len(devices_of(node)) == 1, "one network")
    return devices_of(node)[0]


def test_each_part_of_a_stack_asks_the_other_by_name(client, nodes, shop, tmp_path):
    """A client does so at one port of every node for each, and is seen as who it is.

    The container's engine knows the names too, for programs with `resolver 127.0.0.11`.
    """
    manager = nodes[0]
    everywhere = [node.host.address for node in nodes]

    def all_answer() -> bool:
        with generate_traffic(client, tmp_path / "asked", everywhere, RELAY_PATH) as found:
            wait(lambda: len(found.responses) > 12, "answers")
        return {client.address} == set(found.counts)

    wait(all_answer, "each port of each node")
    web = addresses_of(manager, "shop_web", "shop_front")
    assert 4 == len(set(web))
    shown = manager.engine.docker(
        "exec", manager.container("shop_pages"), "nslookup", "web", "127.0.0.11"
    )
    assert all(one in shown for one in web)


def test_a_client_that_never_pauses_sees_no_error(net, client, nodes, shop, tmp_path):
    """But for what is under way on a host as it dies."""
    manager, second, third = nodes
    everywhere = [node.host.address for node in nodes]
    with generate_traffic(client, tmp_path / "asked", everywhere, RELAY_PATH) as found:
        for service in ("shop_pages", "shop_web"):
            ctl(manager, "service", "update", "--force", service)
        ctl(manager, "node", "update", "--availability=drain", second.id)
        wait(lambda: second.id not in manager.placed(""), "a drained node")
        assert {client.address} == set(found.counts)
    with generate_traffic(client, tmp_path / "dead", everywhere[:2], CLIENT_ADDRESS_PATH) as found:
        wait(lambda: len(found.responses) > 20, "answers")
        with net.cut(third.host):
            wait(lambda: len(found.responses) > 500, "answers while a host is dead")
    lost = sum(count for answer, count in found.counts.items() if answer != client.address)
    assert lost <= 1, f"more than what was under way there: {found.counts}"
    ctl(manager, "node", "update", "--availability=active", second.id)
    wait(lambda: manager.node(third.id).status.state == api.NodeStatus.State.READY, "its return")


def test_a_port_is_open_at_the_address_that_was_asked_for_alone(client, nodes, shop):
    def answer(address: str) -> str:
        words = client.enter(
            "busybox", "wget", "-qO-", f"http://{address}:8081{CLIENT_ADDRESS_PATH}"
        )
        done = subprocess.run(words, capture_output=True, text=True, timeout=60, check=False)
        return done.stdout or done.stderr

    assert client.address == answer(SECOND_ADDRESS)
    assert all("refused" in answer(node.host.address) for node in nodes)


def test_an_address_that_no_node_has_is_said(nodes):
    manager, sentence = (
        nodes[0],
        "port 82/tcp is open nowhere: no node is on a network with 10.9.9.",
    )
    words = ("--replicas=0", "--publish=10.9.9.9:82:82", "host", "sleep", "1")
    done = manager.ctl("service", "create", "--name=lost", *words)
    assert sentence in done.stderr
    assert sentence in ctl(manager, "explain", "lost")
    ctl(manager, "service", "rm", "lost")


def test_nothing_is_left_once_nobody_needs_it(nodes, shop):
    ctl(nodes[0], "stack", "rm", shop)
    for node in nodes:
        wait(lambda n=node: not devices_of(n), "none")
        wait(lambda n=node: "shop" not in n.engine.docker("network", "ls"), "none of the engine's")
        wait(lambda n=node: "swarmd" not in n.sh("iptables", "-S"), "none in the firewall")


def test_containers_on_two_hosts_reach_each_other(nodes, front):
    """The hosts do too, by their own addresses."""
    wait(lambda: both_ways(nodes), "an answer from either side")
    address = address_of(nodes[0], "there")
    assert "there" in nodes[0].sh("busybox", "wget", "-qO-", f"http://{address}/")


def test_a_check_tells_that_all_reach_each_other(nodes, front):
    done = nodes[0].ctl("node", "check", "--image=busybox", "--timeout=40")
    assert (0, "all 3 reach each other\n") == (done.returncode, done.stdout), done.stderr


def test_all_goes_on_while_no_agent_is_there_and_the_next_finds_it_in_place(nodes, front):
    manager = nodes[0]
    show = ("ip", "-o", "link", "show", "dev", device_of(manager))
    before = manager.sh(*show)
    killed = manager.worker_pid("agent")
    os.kill(killed, signal.SIGKILL)
    assert both_ways(nodes)
    manager.wait_ready(without=killed)
    assert both_ways(nodes)
    assert before == manager.sh(*show)


def test_what_somebody_removes_is_put_back_and_said(nodes, front):
    manager = nodes[0]
    bridge = device_of(manager)
    manager.sh("ip", "link", "del", bridge)
    wait(lambda: both_ways(nodes), "the way again")
    assert f"missing: bridge {bridge}" in manager.log


@pytest.mark.parametrize(("network", "is_read"), [("front", True), ("hidden", False)])
def test_what_is_said_on_an_encrypted_network_is_not_on_the_wire(nodes, hidden, network, is_read):
    manager, worker, _ = nodes
    wait(lambda: told(manager, network), "an answer")
    listed = manager.call("ListNetworks", api.ListNetworksRequest()).networks
    (number,) = (
        int(one.driver_state.options[VXLAN_IDS])
        for one in listed
        if one.spec.annotations.name == network
    )
    with capture_packets(worker.host) as packets:
        assert told(manager, network)
    assert _MUCH < sum(map(len, packets))
    header = b"\x08\0\0\0" + number.to_bytes(3) + b"\0"
    assert is_read == any(_WORDS.encode() in one for one in packets)
    assert is_read == any(header in one for one in packets), "not even who asks for whom"


def test_a_cut_ends_without_a_trace(net, nodes, front, hidden):
    manager, worker, _ = nodes
    with net.cut(worker.host):
        assert "there" not in manager.ask("here", address_of(manager, "there"))
    wait(lambda: both_ways(nodes) and told(manager, hidden), "the way again")


def test_a_node_that_moves_is_found_at_its_new_address(nodes, front, hidden):
    manager, worker, _ = nodes
    old, new = worker.host.address, "10.0.0.77"
    worker.sh("ip", "address", "del", f"{old}/24", "dev", "lan0")
    worker.sh("ip", "address", "add", f"{new}/24", "dev", "lan0")
    wait(lambda: new == manager.node(worker.id).status.addr, "its new address")
    wait(lambda: old not in manager.sh("bridge", "fdb", "show"), "nothing sent to the old one")
    wait(lambda: both_ways(nodes) and told(manager, hidden), "the way by its new address")


def test_tasks_are_on_two_networks_at_once(nodes, front):
    """A host process has an address of its own on each, for as long as it is there."""
    manager, worker, _ = nodes
    ctl(manager, "network", "create", "back")
    serve(manager, "both", worker, "--network=back")
    serve(manager, "behind", manager, "--network=back", image="host")
    (task,) = (one for one in manager.tasks() if one.service_annotations.name == "behind")
    own = [one.addresses[0].partition("/")[0] for one in task.networks]
    for one in own:
        wait(lambda a=one: "behind" in worker.ask("both", a), "an answer on each")
    assert "behind" in manager.ask("here", own[0]), "and to a container beside it"
    assert "in use by service" in manager.ctl("network", "rm", "back").stderr
    ctl(manager, "service", "rm", "both", "behind")
    left = ("ip", "-o", "-4", "address")
    wait(lambda: not any(f"{one}/" in manager.sh(*left) for one in own), "its addresses gone")
    wait(lambda: 0 == manager.ctl("network", "rm", "back").returncode, "its removal")
    wait(lambda: "back" not in worker.engine.docker("network", "ls"), "none of the engine's")


def test_a_tunnel_that_ended_is_made_anew_and_a_new_key_is_taken(nodes, hidden):
    manager, worker, _ = nodes
    key = worker.state_dir / "worker" / "wireguard.key"
    assert 0o600 == key.stat().st_mode & 0o777
    worker.sh("ip", "link", "del", tunnel_of(worker))
    wait(lambda: told(manager, hidden), "the way again")
    assert "UDP port" not in worker.log, "the tunnel that ends has it for a moment"
    before = worker.sh("wg", "show", tunnel_of(worker), "public-key")
    assert before in manager.sh("wg", "show", tunnel_of(manager), "peers")
    key.unlink()
    os.kill(worker.worker_pid("agent"), signal.SIGKILL)
    wait(lambda: before not in manager.sh("wg", "show", tunnel_of(manager), "peers"), "another key")
    wait(lambda: told(manager, hidden), "the way with it")


def test_an_encrypted_network_leaves_no_trace(nodes, hidden):
    manager = nodes[0]
    assert 0 == manager.ctl("service", "rm", "asker", "teller").returncode
    for node in nodes:
        wait(lambda n=node: not tunnel_of(n), "no tunnel")
    assert 0 == manager.ctl("network", "rm", "hidden").returncode


def test_an_engine_that_starts_again_finds_its_networks(nodes, front):
    """Its containers ended with it: others take their places."""
    worker = nodes[1]
    worker.engine.stop()
    worker.engine.start()
    wait(lambda: both_ways(nodes), "the way again", 120)


def test_no_bridge_is_left_that_an_engine_made_for_a_network_that_is_over(nodes, front):
    """At its start it makes one for each network that it still has."""
    manager, worker, _ = nodes
    docker = worker.engine.docker
    (kept,) = docker("network", "ls", "--filter=name=front", "--format={{.Name}}").split()
    docker("create", "--rm", f"--network={kept}", "busybox", "true")  # ends with its engine
    ctl(manager, "service", "rm", "here", "there")
    wait(lambda: not devices_of(worker), "none")
    worker.engine.stop()
    worker.engine.start()
    wait(lambda: kept not in docker("network", "ls"), "none of the engine's")
    wait(lambda: not devices_of(worker), "none")


def test_a_node_that_leaves_takes_its_part_along(nodes, front):
    manager, worker, _ = nodes
    serve(manager, "last", worker)
    assert devices_of(worker)
    leave = worker.argv("leave")  # as a process: what it takes down is on that host
    subprocess.run(leave, env=worker.environment, cwd=ROOT, check=True, timeout=60)
    assert not devices_of(worker)
    assert "swarmd" not in worker.sh("iptables", "-S")
    assert "front" not in worker.engine.docker("network", "ls")
