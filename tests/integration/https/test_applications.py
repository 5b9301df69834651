"""Real applications on two nodes, with default settings, fail no request in routine operations."""

import contextlib
import json
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.integration.https.sites import Cluster
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.support.apps.system_python import PYTHON, require_modules
from tests.support.network.conntrack import remaining_seconds
from tests.support.network.networks import lan
from tests.support.nodes.cluster import ROOT, wait
from workers.agent.networks.ingress.replica_addresses import NETWORK
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS

SECONDS = {
    "express.internal": [0, 20],
    "chat.internal": [0, 5],
    "gunicorn.internal": [0, 3],
    "container.internal": [0, 20],
}
CGI = r"""
mkdir -p /www/cgi-bin && cd /www
printf '%s\n' '#!/bin/sh' 'sleep $$QUERY_STRING' 'printf "Content-Type: text/html\r\n\r\ndone"' \
  >cgi-bin/wait
chmod +x cgi-bin/wait
trap exit TERM
busybox httpd -f & wait
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    require_modules("gunicorn")
    if not (modules := ROOT / ".venv/node_modules").exists():
        pytest.skip("not installed: express and socket.io")
    path = tmp_path_factory.mktemp("https") / "applications"
    shutil.copytree(Path(__file__).with_name("applications"), path)
    (path / "node_modules").symlink_to(modules)
    return path


def write_stack(project, release):
    def service(name, image, *command, **options):
        is_host = image == "host"
        options |= {"auto_port": True} if is_host else {}
        return name, {
            "image": image,
            "command": command,
            "user": "root",
            "working_dir": str(project) if is_host else "/",
            "environment": {"RELEASE": release},
            "deploy": {"replicas": 3 if name == "chat" else 2},
            "x-swarmd": {"domains": [f"{name}.internal"], **options},
        }

    services = [
        service("express", "host", shutil.which("node"), "server.js"),
        service("chat", "host", shutil.which("node"), "server.js", domain_affinity=True),
        service("gunicorn", "host", PYTHON, "-m", "gunicorn", "web:app"),
        service("container", "busybox", "sh", "-c", CGI),
    ]
    (path := project / "stack.json").write_text(json.dumps({"services": dict(services)}))
    return ("stack", "deploy", f"-c{path}", "shop")


@pytest.fixture(scope="module")
def site(project):
    with lan() as net, contextlib.ExitStack() as stack:
        engines = [stack.enter_context(docker_host(net)) for _ in range(2)]
        manager, worker = (stack.enter_context(DockerBackedNode(engine)) for engine in engines)
        manager.run()
        worker.join(manager.address, manager.worker_token)
        cluster = Cluster(manager, net.host())
        cluster.ctl("proxy", "enable", f"--trusted-proxy={cluster.outside.address}")
        cluster.ctl(*write_stack(project, "1"))
        for name in SECONDS:
            for node in (manager, worker):
                cluster.get(f"https://{name}/cgi-bin/wait?0", node=node)
        yield cluster, worker


def client(site, script, *arguments):
    cluster, worker = site
    nodes = (cluster.manager.host.address, worker.host.address)
    return cluster.outside.enter(
        "node", str(script), cluster.ctl("proxy", "ca"), *arguments, *nodes
    )


def chat(site, project):
    """Return the replica of each Socket.IO client that has connected."""
    return subprocess.check_output(client(site, project / "chat.js"), text=True, timeout=60).split()


def test_socket_io_clients_keep_their_replica_through_any_node(site, project):
    replicas = chat(site, project)
    assert (len(replicas), len(set(replicas))) == (10, 3)


def test_requests_leave_no_conntrack_entries(site):
    cluster, worker = site
    visitor = cluster.client()
    for name in list(SECONDS) * 10:
        visitor.wait(cluster.manager.host.address, f"https://{name}/cgi-bin/wait?0")
    pid = worker.engine.docker("inspect", "-f{{.State.Pid}}", worker.container("shop_container"))
    container = SimpleNamespace(enter=lambda *args: ["nsenter", "-n", f"-t{pid.strip()}", *args])
    wait(lambda: not remaining_seconds(cluster.manager.host, f"-d {NETWORK}"), "the proxy's node")
    wait(lambda: not remaining_seconds(worker.host, f"-d {FORWARD_ADDRESS}"), "the other node")
    wait(lambda: not remaining_seconds(container, ""), "the container")


@pytest.mark.timeout(900)
def test_no_request_fails(site, project, tmp_path):
    cluster, log = site[0], tmp_path / "outcomes"
    command = client(site, project / "visitors.js", json.dumps(SECONDS))
    expected = {f'{name} {seconds} "done"' for name in SECONDS for seconds in SECONDS[name]}
    with log.open("w") as file, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file):
        wait(log.read_text, "the first response")
        for step in (
            write_stack(project, "2"),
            ("stack", "rollback", "shop"),
            (
                "node",
                "drain",
                "--wait",
                cluster.ctl("node", "ls", "-q", "--filter=role=worker").strip(),
            ),
            ("service", "scale", "shop_express=1", "shop_container=1"),
            ("service", "restart", "shop_express"),
        ):
            result = cluster.manager.ctl(*step)
            assert result.returncode == 0, result.stderr
            assert "interrupted" not in result.stderr
            assert set(log.read_text().splitlines()) <= expected, step
            assert len(chat(site, project)) == 10, step
    assert set(log.read_text().splitlines()) == expected
