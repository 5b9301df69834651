"""Docker Engines as our workers: their containers reach each other, on networks that we gave out.

The manager makes the engines known to each other. One of them is on its host, and has the port of
the gossip there, as a manager of ours needs none.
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
from swarmd.clock import SystemClock
from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend, Store
from tests.interop.docker_hosts import DockerHost, docker_host
from tests.support.cluster import wait
from tests.support.networks import Lan, NetNode, lan
from workers.manager.key_manager import KeyManager

pytestmark = pytest.mark.interop

READY = api.NodeStatus.State.READY
SERVE = "mkdir /w; echo $0 >/w/index.html; httpd -f -h /w"


@pytest.fixture(scope="module")
def net() -> Iterator[Lan]:
    with lan() as made:
        yield made


@pytest.fixture(scope="module")
def engines(net: Lan) -> Iterator[list[DockerHost]]:
    with docker_host(net) as first, docker_host(net) as second:
        yield [first, second]


@pytest.fixture(scope="module")
def manager(engines: list[DockerHost]) -> Iterator[NetNode]:
    with NetNode(engines[0].host) as node:
        node.run()
        for engine in engines:
            own = engine.host.address
            token = ("--token", node.worker_token)
            engine.docker("swarm", "join", f"--advertise-addr={own}", *token, node.address)
            node.wait_state(engine.node_id, READY)
        yield node


@pytest.fixture(scope="module")
def front(manager: NetNode) -> str:
    created = manager.ctl("network", "create", "--attachable", "--driver=overlay", "front")
    assert 0 == created.returncode, created.stderr
    return created.stdout.strip()


def serve(manager: NetNode, name: str, engine: DockerHost, *flags: str) -> str:
    """A web server on that engine, on the network front; its container."""
    created = manager.ctl(
        *("service", "create", f"--name={name}", "--network=front", "--image=busybox"),
        *("--stop-grace-period=1s", f"--constraint=node.id=={engine.node_id}", "--detach", *flags),
        f"--args=sh,-c,{SERVE},{name}",
    )
    assert 0 == created.returncode, created.stderr
    wait(lambda: containers(engine, name), f"the container of {name}", 60)
    (found,) = containers(engine, name)
    return found


def containers(engine: DockerHost, service: str) -> list[str]:
    return engine.docker("ps", "-q", "--filter", f"name=^{service}\\.").split()


def page(engine: DockerHost, container: str, host: str) -> str:
    ask = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 {host} 80"
    return engine.docker("exec", container, "sh", "-c", ask, check=False)


def test_containers_on_two_hosts_reach_each_other_by_name(manager, engines, front):
    here = serve(manager, "here", engines[0])
    there = serve(manager, "there", engines[1])
    wait(lambda: "there" in page(engines[0], here, "tasks.there"), "the other's page", 90)
    wait(lambda: "here" in page(engines[1], there, "tasks.here"), "this one's page", 90)
    shown = manager.ctl("service", "inspect", "there", "--format=json").stdout
    (address,) = json.loads(shown)[0]["Endpoint"]["VirtualIPs"]
    looked_up = engines[0].docker("exec", here, "nslookup", "there", "127.0.0.11", check=False)
    assert address["Addr"].partition("/")[0] in looked_up


def test_a_container_of_ones_own_joins_a_network(manager, engines, front):
    wait(lambda: containers(engines[0], "here"), "a service to ask")
    ask = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 3 tasks.here 80"
    run = ("run", "--rm", "--network=front", "busybox", "sh", "-c", f"sleep 2; {ask}")
    assert "here" in engines[1].docker(*run)


def test_who_is_on_a_network_is_shown_and_only_an_unused_one_is_pruned(manager, engines, front):
    wait(lambda: containers(engines[0], "here"), "a service on it")
    shown = manager.ctl("network", "inspect", "front").stdout
    assert " of 253 in use" in shown
    assert all(
        f"{manager.node(one.node_id).description.hostname} 10.0." in shown for one in engines
    )
    assert 0 == manager.ctl("network", "create", "idle").returncode
    assert ["idle"] == manager.ctl("network", "prune", "--force").stdout.split()
    refused = manager.ctl("network", "create", "--subnet=10.0.0.0/8", "large")
    assert "overlaps with" in refused.stderr
    assert "name another" in refused.stderr


def test_a_published_port_does_an_engine_no_harm(manager, engines, front):
    """What it cannot do, as this kernel has no load balancer, it says; and lives on."""
    created = manager.ctl(
        *("service", "create", "--name=mesh", "--image=busybox", "--ports=8080:80/tcp"),
        *("--args=sleep,1000", "--detach", "--stop-grace-period=1s"),
    )
    assert 0 == created.returncode, created.stderr
    found = lambda: manager.tasks(created.stdout.strip())  # noqa: E731
    started = api.TaskState.STARTING
    wait(lambda: any(one.status.state >= started for one in found()), "it to be tried", 60)
    assert all(one.networks[0].addresses for one in found() if one.networks)
    for engine in engines:
        assert "active" == engine.docker("info", "--format", "{{.Swarm.LocalNodeState}}").strip()
    assert 0 == manager.ctl("service", "rm", "mesh").returncode


def rotate_keys(manager: NetNode) -> None:
    """Its cluster's, while it is stopped, as it does by itself after twelve hours."""
    place = StateDir(manager.state_dir)
    sealer = data_key.ensure_data_keys(place.node_key).make_cipher(place.node_key)

    async def rotate() -> None:
        clock = SystemClock()
        async with Store(SqliteBackend(place.store, sealer), clock) as store:
            await store.update(KeyManager(store, clock, Random())._rotate)

    asyncio.run(rotate())


def test_a_killed_manager_cuts_nobody_off_and_moves_no_address(manager, engines, front):
    (here,) = containers(engines[0], "here")
    service = json.loads(manager.ctl("service", "inspect", "there", "--format=json").stdout)[0]
    before = [list(one.networks) for one in manager.tasks(service["ID"])]
    for _ in range(2):  # then a key is in use that no engine had when it joined
        os.kill(manager.pid, signal.SIGKILL)
        assert "there" in page(engines[0], here, "tasks.there")
        wait(lambda: not manager.is_locked(), "the manager's end")
        rotate_keys(manager)
        manager.run()
        for engine in engines:
            manager.wait_state(engine.node_id, READY, 60)
    serve(manager, "late", engines[1])
    wait(lambda: "late" in page(engines[0], here, "tasks.late"), "a page of after that", 90)
    assert before == [list(one.networks) for one in manager.tasks(service["ID"])]
    assert [here] == containers(engines[0], "here")
    assert "there" in page(engines[0], here, "tasks.there")


def test_a_way_that_is_shut_is_named_with_its_port(manager, engines, front):
    check = ("node", "check", "--image=busybox", "--timeout=40")
    done = manager.ctl(*check)
    assert (0, "all 2 reach each other\n") == (done.returncode, done.stdout), done.stderr
    shut = ("INPUT", "-p", "udp", "--dport", "4789", "-j", "DROP")
    subprocess.run(engines[1].host.enter("iptables", "-I", *shut), check=True)
    try:
        done = manager.ctl("node", "check", "--image=busybox", "--timeout=25")
    finally:
        subprocess.run(engines[1].host.enter("iptables", "-D", *shut), check=True)
    assert 1 == done.returncode, done.stderr
    assert "no traffic. Is UDP port 4789 open between them?" in done.stdout
    assert "swarmd-check" not in manager.ctl("network", "ls").stdout


def test_an_engine_makes_a_network_of_its_own_driver(manager, engines, front):
    """With `bridge`, as this kernel has no macvlan: on the subnet that its owner chose."""
    create = ("network", "create", "--driver=bridge", "--subnet=10.66.0.0/24", "cards")
    assert 0 == manager.ctl(*create).returncode
    carded = serve(manager, "carded", engines[0], "--network=cards")
    form = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}"
    wait(lambda: "10.66.0." in engines[0].docker("inspect", f"--format={form}", carded), "its own")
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


def strangers(engines: list[DockerHost]) -> list[str]:
    """Which part of the shop does not reach which by its name."""
    places = {"db": engines[0], "cache": engines[1], "web": engines[1]}
    there = {name: containers(one, f"shop_{name}") for name, one in places.items()}
    return [
        f"{name} {other}"
        for name, one in places.items()
        for other in places
        if not there[name] or other not in page(one, there[name][0], f"tasks.{other}")
    ]


def test_the_services_of_a_stack_reach_each_other_through_kills(manager, engines, tmp_path):
    """As the file was written for Docker."""
    file = tmp_path / "shop.yml"
    file.write_text(SHOP.replace("ONE", engines[0].node_id).replace("TWO", engines[1].node_id))
    deployed = manager.ctl("stack", "deploy", "-c", str(file), "--resolve-image=never", "shop")
    assert 0 == deployed.returncode, deployed.stderr
    assert "Creating network shop_default" in deployed.stdout
    wait(lambda: not strangers(engines), "all to reach each other", 60)
    (db,) = containers(engines[0], "shop_db")
    assert "web" in page(engines[0], db, "shop.example")
    ask = ("curl", "-s", "--max-time", "5", f"http://{engines[1].host.address}:8088/")
    assert "web" in engines[0].run_in_network(*ask)
    engines[0].docker("kill", db)
    os.kill(manager.pid, signal.SIGKILL)
    engines[1].kill()
    wait(lambda: not manager.is_locked(), "the manager's end")
    manager.run()
    engines[1].start()
    wait(lambda: not strangers(engines), "all to reach each other again", 120)
    assert 0 == manager.ctl("stack", "rm", "--detach=false", "shop").returncode
    assert "shop_default" not in manager.ctl("network", "ls").stdout
