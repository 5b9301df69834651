"""Overlay networks that swarmd allocates for Docker Engine workers.

The manager introduces the engines to each other. One engine shares the manager's host and uses the
gossip port there, which a swarmd manager does not need.
"""

import asyncio
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from random import Random

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend, Store
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.nodes.cluster import wait
from workers.manager.membership.key_manager import KeyManager

pytestmark = pytest.mark.interop

READY = api.NodeStatus.State.READY
SERVE = "mkdir /w; echo $0 >/w/index.html; httpd -f -h /w"


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def engines(net: Lan) -> Iterator[list[DockerHost]]:
    with docker_host(net) as first, docker_host(net) as second:
        yield [first, second]


@pytest.fixture(scope="module")
def manager(engines: list[DockerHost]) -> Iterator[NetNode]:
    with NetNode(engines[0].host) as node:
        node.run()
        for engine in engines:
            address = engine.host.address
            token = ("--token", node.worker_token)
            engine.docker("swarm", "join", f"--advertise-addr={address}", *token, node.address)
            node.wait_state(engine.node_id, READY)
        yield node


@pytest.fixture(scope="module")
def front(manager: NetNode) -> str:
    created = manager.ctl("network", "create", "--attachable", "--driver=overlay", "front")
    assert 0 == created.returncode, created.stderr
    return created.stdout.strip()


def serve(manager: NetNode, name: str, engine: DockerHost, *flags: str) -> str:
    """Start a web server on the engine, attached to `front`, and return its container ID."""
    created = manager.ctl(
        *("service", "create", f"--name={name}", "--network=front", "--image=busybox"),
        *("--stop-grace-period=1s", f"--constraint=node.id=={engine.node_id}", "--detach", *flags),
        f"--args=sh,-c,{SERVE},{name}",
    )
    assert 0 == created.returncode, created.stderr
    wait(lambda: containers(engine, name), f"the container of {name}", 60)
    (container,) = containers(engine, name)
    return container


def containers(engine: DockerHost, service: str) -> list[str]:
    return engine.docker("ps", "-q", "--filter", f"name=^{service}\\.").split()


def http_get(engine: DockerHost, container: str, host: str) -> str:
    request = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 {host} 80"
    return engine.docker("exec", container, "sh", "-c", request, check=False)


def test_containers_on_two_hosts_connect_by_name(manager, engines, front):
    here = serve(manager, "here", engines[0])
    there = serve(manager, "there", engines[1])
    wait(
        lambda: "there" in http_get(engines[0], here, "tasks.there"),
        "a response from the second host",
        90,
    )
    wait(
        lambda: "here" in http_get(engines[1], there, "tasks.here"),
        "a response from the first host",
        90,
    )
    output = manager.ctl("service", "inspect", "there", "--format=json").stdout
    (address,) = json.loads(output)[0]["Endpoint"]["VirtualIPs"]
    lookup = engines[0].docker("exec", here, "nslookup", "there", "127.0.0.11", check=False)
    assert address["Addr"].partition("/")[0] in lookup


def test_standalone_container_joins_attachable_network(manager, engines, front):
    wait(lambda: containers(engines[0], "here"), "the service")
    request = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 tasks.here 80"
    script = f"for _ in $(seq 20); do {request} | grep here && exit; sleep 0.5; done; exit 1"
    run = ("run", "--rm", "--network=front", "busybox", "sh", "-c", script)
    assert "here" in engines[1].docker(*run)


def test_inspect_shows_members_and_prune_keeps_used_networks(manager, engines, front):
    wait(lambda: containers(engines[0], "here"), "the service")
    output = manager.ctl("network", "inspect", "front").stdout
    assert " of 253 in use" in output
    assert all(
        f"{manager.node(engine.node_id).description.hostname} 172.28." in output
        for engine in engines
    )
    assert 0 == manager.ctl("network", "create", "idle").returncode
    assert ["idle"] == manager.ctl("network", "prune", "--force").stdout.split()
    refused = manager.ctl("network", "create", "--subnet=172.28.0.0/14", "large")
    assert "overlaps with" in refused.stderr
    assert "use another subnet" in refused.stderr


def test_published_port_does_not_break_engines(manager, engines, front):
    """The engines must stay active even if the kernel has no load balancer support."""
    created = manager.ctl(
        *("service", "create", "--name=mesh", "--image=busybox", "--ports=8080:80/tcp"),
        *("--args=sleep,1000", "--detach", "--stop-grace-period=1s"),
    )
    assert 0 == created.returncode, created.stderr
    list_tasks = lambda: manager.tasks(created.stdout.strip())  # noqa: E731
    started = api.TaskState.STARTING
    wait(lambda: any(task.status.state >= started for task in list_tasks()), "a start attempt", 60)
    assert all(task.networks[0].addresses for task in list_tasks() if task.networks)
    for engine in engines:
        assert "active" == engine.docker("info", "--format", "{{.Swarm.LocalNodeState}}").strip()
    assert 0 == manager.ctl("service", "rm", "mesh").returncode


def rotate_keys(manager: NetNode) -> None:
    """Rotate the network keys in a stopped manager's store, as it does every twelve hours."""
    state_dir = StateDir(manager.state_dir)
    cipher = data_key.ensure_data_keys(state_dir.node_key).make_cipher(state_dir.node_key)

    async def rotate() -> None:
        clock = SystemClock()
        async with Store(SqliteBackend(state_dir.store, cipher), clock) as store:
            await store.update(KeyManager(store, clock, Random())._rotate)

    asyncio.run(rotate())


def test_manager_crash_keeps_connectivity_and_addresses(manager, engines, front):
    (here,) = containers(engines[0], "here")
    service = json.loads(manager.ctl("service", "inspect", "there", "--format=json").stdout)[0]
    before = [list(task.networks) for task in manager.tasks(service["ID"])]
    for _ in range(2):  # after two rotations, the primary key is newer than both joins
        os.kill(manager.pid, signal.SIGKILL)
        assert "there" in http_get(engines[0], here, "tasks.there")
        wait(lambda: not manager.is_locked(), "the manager to exit")
        rotate_keys(manager)
        manager.run()
        for engine in engines:
            manager.wait_state(engine.node_id, READY, 60)
    serve(manager, "late", engines[1])
    wait(lambda: "late" in http_get(engines[0], here, "tasks.late"), "the new service", 90)
    assert before == [list(task.networks) for task in manager.tasks(service["ID"])]
    assert [here] == containers(engines[0], "here")
    assert "there" in http_get(engines[0], here, "tasks.there")


def test_node_check_reports_blocked_port(manager, engines, front):
    check = ("node", "check", "--image=busybox", "--timeout=45")
    result = manager.ctl(*check)
    assert (0, "all 2 nodes can reach each other\n") == (result.returncode, result.stdout), (
        result.stderr
    )
    drop_rule = ("INPUT", "-p", "udp", "--dport", "4789", "-j", "DROP")
    subprocess.run(engines[1].host.enter("iptables", "-I", *drop_rule), check=True)
    try:
        result = manager.ctl(*check)
    finally:
        subprocess.run(engines[1].host.enter("iptables", "-D", *drop_rule), check=True)
    assert 1 == result.returncode, result.stderr
    assert "no traffic. Is UDP port 4789 open between them?" in result.stdout
    assert "swarmd-check" not in manager.ctl("network", "ls").stdout


def test_node_check_reports_why_the_probe_failed(manager):
    result = manager.ctl("node", "check", "--image=127.0.0.1:1/none", "--timeout=20")
    assert 1 == result.returncode, result.stderr
    assert "the probe failed: No such image: 127.0.0.1:1/none" in result.stdout


def test_engine_creates_local_driver_network_with_requested_subnet(manager, engines, front):
    """Use the bridge driver, because the kernel may not support macvlan."""
    create = ("network", "create", "--driver=bridge", "--subnet=10.66.0.0/24", "cards")
    assert 0 == manager.ctl(*create).returncode
    container = serve(manager, "carded", engines[0], "--network=cards")
    template = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}"
    wait(
        lambda: "10.66.0." in engines[0].docker("inspect", f"--format={template}", container),
        "an address",
    )
    assert 0 == manager.ctl("service", "rm", "carded").returncode


SHOP = """
version: "3.8"
x-part: &part {image: busybox, stop_grace_period: 1s}
services:
  db:
    <<: *part
    command: [sh, -c, "mkdir /w; echo db >/w/index.html; httpd -f -h /w"]
    volumes: [data:/var/lib/db]
    deploy: {placement: {constraints: [node.id==ONE]}}
  cache:
    <<: *part
    command: [sh, -c, "mkdir /w; echo cache >/w/index.html; httpd -f -h /w"]
    deploy: {placement: {constraints: [node.id==TWO]}}
  web:
    <<: *part
    command: [sh, -c, "mkdir /w; echo web >/w/index.html; httpd -f -h /w"]
    depends_on: [db, cache]
    networks: {default: {aliases: [shop.example]}}
    ports: [{target: 80, published: 8088, mode: host}]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.id==TWO]}}
volumes: {data: {}}
"""


def unreachable_pairs(engines: list[DockerHost]) -> list[str]:
    """Return the pairs of stack services that cannot connect by name."""
    placement = {"db": engines[0], "cache": engines[1], "web": engines[1]}
    container_ids = {name: containers(engine, f"shop_{name}") for name, engine in placement.items()}
    return [
        f"{name} {other}"
        for name, engine in placement.items()
        for other in placement
        if not container_ids[name]
        or other not in http_get(engine, container_ids[name][0], f"tasks.{other}")
    ]


def test_stack_services_reconnect_after_crashes(manager, engines, tmp_path):
    """Deploy a Compose file written for Docker, without changes."""
    file = tmp_path / "shop.yml"
    file.write_text(SHOP.replace("ONE", engines[0].node_id).replace("TWO", engines[1].node_id))
    deployed = manager.ctl("stack", "deploy", "-c", str(file), "--resolve-image=never", "shop")
    assert 0 == deployed.returncode, deployed.stderr
    assert "Creating network shop_default" in deployed.stdout
    wait(lambda: not unreachable_pairs(engines), "full connectivity", 60)
    (db,) = containers(engines[0], "shop_db")
    assert "web" in http_get(engines[0], db, "shop.example")
    request = ("curl", "-s", "--max-time", "5", f"http://{engines[1].host.address}:8088/")
    assert "web" in engines[0].run_in_network(*request)
    engines[0].docker("kill", db)
    os.kill(manager.pid, signal.SIGKILL)
    engines[1].kill()
    wait(lambda: not manager.is_locked(), "the manager to exit")
    manager.run()
    engines[1].start()
    wait(lambda: not unreachable_pairs(engines), "restored connectivity", 120)
    assert 0 == manager.ctl("stack", "rm", "--detach=false", "shop").returncode
    assert "shop_default" not in manager.ctl("network", "ls").stdout
