"""nginx, which resolves its upstreams only once, in front of services on three nodes."""

import contextlib
import shutil
import sys
from pathlib import Path

import pytest

from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import (
    SERVE,
    UpgradableNetNode,
    ctl,
    inspect,
    restart,
    task_ids,
    wait_all_respond,
)
from tests.support.network.http_traffic import traffic
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import LAST_RELEASE, check_out, install_release

NGINX = shutil.which("nginx") or ""
pytestmark = [pytest.mark.interop, pytest.mark.skipif(not NGINX, reason="not installed: nginx")]
UDP_SERVER = """
import os, socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 8125))
while True:
    server.sendto(os.environb[b"TASK"], server.recvfrom(9000)[1])
"""
UDP_CLIENT = """
import contextlib, socket, sys, time
output = open(sys.argv[1], "w", buffering=1)
for _ in range(1000):
    with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(2)
        client.connect(("echo", 8125))
        client.send(bytes(4000))  # larger than the MTU
        print(client.recv(100).decode(), file=output)
    time.sleep(0.2)
"""
RESOLVER = """
import socket, sys, time
output = open(sys.argv[1], "w", buffering=1)
for _ in range(5000):
    try:
        print(socket.gethostbyname("lookup"), file=output)
    except OSError:
        print("failed", file=output)
    time.sleep(0.05)
"""
CONFIG = """
daemon off; master_process off; user root root; pid TEMP/pid; events {}
http {
  access_log off;
  client_body_temp_path TEMP; proxy_temp_path TEMP; fastcgi_temp_path TEMP;
  uwsgi_temp_path TEMP; scgi_temp_path TEMP;
  server { listen 8000; LOCATIONS }
}
"""


def create(manager: NetNode, name: str, *args: str) -> None:
    flags = ("--network=app", "--restart-condition=none", "--stop-grace-period=1s")
    flags += ("--update-order=start-first", "--update-monitor=1s", "--env=TASK={{.Task.ID}}")
    ctl(manager, "service", "create", f"--name={name}", *flags, *args)


def nginx_command(directory: Path, *upstreams: str) -> list[str]:
    locations = (f"location /{name} {{ proxy_pass http://{name}/; }}" for name in upstreams)
    config = CONFIG.replace("LOCATIONS", " ".join(locations)).replace("TEMP", str(directory))
    (directory / "nginx.conf").write_text(config)
    return [NGINX, "-e", "stderr", "-c", f"{directory}/nginx.conf"]


@pytest.fixture(scope="module")
def net():
    with lan() as network:
        yield network


@pytest.fixture(scope="module")
def nodes(net):
    with contextlib.ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(3)]
        manager, *workers = (stack.enter_context(DockerBackedNode(engine)) for engine in engines)
        manager.start()
        for worker in workers:
            worker.environment["SWARMD_JOIN_ADDR"] = manager.address
            worker.environment["SWARMD_JOIN_TOKEN"] = manager.worker_token
            worker.start()
        ctl(manager, "network", "create", "app")
        yield [manager, *workers]


def test_nginx_loses_no_request_during_updates_and_restarts(net, nodes, tmp_path):
    manager, upstreams = nodes[0], ("containers", "processes")
    health = ("--health-cmd=busybox wget -qO- 127.0.0.1:${PORT:-80}", "--health-interval=1s")
    flags, command = ("--replicas=0", "--update-parallelism=2", *health), ("sh", "-c", SERVE)
    create(manager, "containers", *flags, "busybox", *command)
    create(manager, "processes", *flags, "--label=swarmd.port=auto", "-p9000:80", "host", *command)

    # The container runs the host's nginx. Both proxies start before their upstreams have tasks.
    nginx = nginx_command(tmp_path, *upstreams)
    libraries = [path for path in ("/usr", "/lib", "/lib64") if Path(path).exists()]
    mounts = [f"--mount=type=bind,src={path},dst={path},readonly" for path in libraries]
    mounts.append(f"--mount=type=bind,src={tmp_path},dst={tmp_path}")
    create(manager, "host-proxy", "-p8001:8000", "host", *nginx)
    create(manager, "container-proxy", "-p8002:8000", *mounts, "busybox", *nginx)
    ctl(manager, "service", "scale", "containers=3", "processes=3")

    endpoints = [inspect(manager, name)["Endpoint"] for name in upstreams]
    assert all(vip["Addr"] for endpoint in endpoints for vip in endpoint["VirtualIPs"])
    address = manager.host.address
    urls = [(f"{address}:{port}", f"/{name}") for port in (8001, 8002) for name in upstreams]
    with traffic(net.host(), urls) as counts:
        for name in upstreams:
            wait_all_respond(manager, name, counts)
            ctl(manager, "service", "update", "--force", name)
        for node in reversed(nodes):
            restart(node)
        for name in upstreams:
            wait_all_respond(manager, name, counts)
    assert endpoints == [inspect(manager, name)["Endpoint"] for name in upstreams]
    ctl(manager, "service", "rm", "host-proxy", "container-proxy", *upstreams)


@pytest.mark.parametrize(("image", "port"), [("host", 8003), ("busybox", 8004)])
def test_start_first_waits_until_replacement_listens(net, nodes, image, port):
    manager, name = nodes[0], f"slow-{image}"
    flags = ("--label=swarmd.port=auto",) if image == "host" else ()
    create(manager, name, f"-p{port}:80", *flags, image, "sh", "-c", f"sleep 2; {SERVE}")
    with traffic(net.host(), [(f"{node.host.address}:{port}", "/") for node in nodes]) as counts:
        ctl(manager, "service", "update", "--force", name)
        wait_all_respond(manager, name, counts)


def test_container_reaches_itself_through_virtual_ip_and_published_port(nodes):
    manager = nodes[0]
    placement = f"--constraint=node.id=={manager.id}"
    create(manager, "self", "-p80:80", placement, "busybox", "sh", "-c", SERVE)
    (task,) = task_ids(manager, "self")
    for address in ("self", manager.host.address):
        wait(lambda address=address: task in manager.http_get("self", address), address)


def test_host_processes_share_udp_flows(nodes, tmp_path):
    manager, output = nodes[0], tmp_path / "responders"
    create(manager, "echo", "--mode=global", "host", sys.executable, "-c", UDP_SERVER)
    create(manager, "sender", "host", sys.executable, "-c", UDP_CLIENT, str(output))
    tasks = task_ids(manager, "echo")
    assert 3 == len(tasks)
    wait(lambda: output.exists() and tasks == set(output.read_text().split()[-3:]), "every task")


def test_names_resolve_while_swarmd_is_stopped(nodes, tmp_path):
    manager, worker, output = nodes[0], nodes[1], tmp_path / "addresses"
    command = (sys.executable, "-c", RESOLVER, str(output))
    create(manager, "lookup", f"--constraint=node.id=={worker.id}", "host", *command)
    lines = lambda: output.read_text().splitlines() if output.exists() else []  # noqa: E731
    wait(lambda: lines() and lines()[-1] != "failed", "the first response")
    start = len(lines())
    for action in ("stop", "start"):
        result = worker.swarmd(action)
        assert 0 == result.returncode, result.stderr
        count = len(lines())
        wait(lambda count=count: len(lines()) > count + 2, f"responses after swarmd {action}")
    (virtual_ip,) = inspect(manager, "lookup")["Endpoint"]["VirtualIPs"]
    assert {virtual_ip["Addr"].partition("/")[0]} == set(lines()[start:])
    ctl(manager, "service", "rm", "lookup")


def test_start_first_update_of_a_single_replica_refuses_no_connection(net, tmp_path):
    with NetNode(net.host()) as node:
        node.environment["SWARMD_NETWORKS"] = "auto"
        node.start()
        ctl(node, "network", "create", "app")
        create(node, "web", "--label=swarmd.port=auto", "-p9000:80", "host", "sh", "-c", SERVE)
        create(node, "proxy", "-p8001:8000", "host", *nginx_command(tmp_path, "web"))
        urls = [(f"{node.host.address}:8001", "/web"), (f"{node.host.address}:9000", "/")]
        with traffic(net.host(), urls) as counts:
            for _ in range(5):
                ctl(node, "service", "update", "--force", "web")
                wait_all_respond(node, "web", counts)


@pytest.mark.parametrize("upgraded", ["manager", "worker"])
def test_half_upgraded_cluster_routes_traffic_in_both_directions(net, upgraded):
    with UpgradableNetNode(net.host()) as manager, UpgradableNetNode(net.host()) as worker:
        nodes = {"manager": manager, "worker": worker}
        old = install_release(
            check_out(LAST_RELEASE, manager.root / "source"), manager.root / "old"
        )
        new = install_release(ROOT, manager.root / "new")
        for role, node in nodes.items():
            node.environment["SWARMD_NETWORKS"] = "auto"
            node.use(new if role == upgraded else old)
        manager.run()
        worker.join(manager.address, manager.worker_token)
        ctl(manager, "network", "create", "app")

        # Each proxy's upstream is on the other node, and both nodes publish both proxies.
        urls = []
        for port, client, server in ((8001, manager, worker), (8002, worker, manager)):
            name = f"web{port}"
            create(manager, name, f"--constraint=node.id=={server.id}", "host", "sh", "-c", SERVE)
            flags = (f"-p{port}:8000", f"--constraint=node.id=={client.id}")
            create(manager, f"proxy{port}", *flags, "host", *nginx_command(client.root, name))
            urls += [(f"{node.host.address}:{port}", f"/{name}") for node in nodes.values()]
        with traffic(net.host(), urls) as counts:
            wait_all_respond(manager, "web8001", counts)
            wait_all_respond(manager, "web8002", counts)
