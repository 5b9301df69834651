"""The open connections to a server that exits at its stop signal."""

import contextlib
import json
import socket
import sys

import psutil
import pytest

from tests.support.host.namespaces import in_network_namespace
from tests.support.network.two_hosts import ask
from tests.support.nodes.cluster import wait

SERVER = """
import os, socket, threading
def echo(client):
    with client:
        client.sendall(str(os.getpid()).encode())
        while data := client.recv(100):
            client.sendall(data)
server = socket.create_server(("", int(os.environ.get("PORT", 80))))
while True:
    threading.Thread(target=echo, args=server.accept()[:1]).start()
"""
WEB_SERVER = r"""
import os, socket, threading
def respond(client):
    with client:
        while client.recv(1000):
            client.sendall(b"HTTP/1.0 200 %d\r\n\r\n" % os.getpid())
server = socket.create_server(("", 80))
while True:
    threading.Thread(target=respond, args=server.accept()[:1]).start()
"""
KINDS = {
    "host": {"network_mode": "host", "x-swarmd": {"auto_port": True}},
    "overlay": {"x-swarmd": {"auto_port": True, "stop_delay": "100ms"}},
    "private": {"x-swarmd": {"private_network": True, "stop_delay": "100ms"}},
}


@pytest.fixture
def deploy(site, tmp_path):
    """Yield a function that deploys another release of `shop_api`."""
    file, releases = tmp_path / "stack.yml", iter(range(100))

    def deploy(kind="host", replicas=1, *, is_spread=False, grace="10m"):
        nodes = [] if is_spread else [f"node.id=={site.first.id}"]
        service = KINDS[kind] | {
            "image": "host",
            "user": "root",
            "command": [sys.executable, "-Sc", SERVER, str(next(releases))],
            "ports": ["8092:80", "8093:80"],
            "stop_grace_period": grace,
            "deploy": {
                "replicas": replicas,
                "placement": {"constraints": nodes},
                "update_config": {"order": "start-first", "monitor": "500ms"},
            },
        }
        file.write_text(json.dumps({"services": {"api": service}}))
        # Without --detach, the command would wait for the connections that a test keeps open.
        site.ctl("stack", "deploy", "--detach", "-c", str(file), "shop")
        listing = ("deployment", "ls", "--format={{.State}}", "shop")
        wait(lambda: set(site.ctl(*listing).split()) == {"succeeded"}, "the deployment")
        for node in (site.first, site.second):
            wait(lambda node=node: ask(site.client, node.host.address, 8092).isdigit(), "the port")

    yield deploy
    site.ctl("stack", "rm", "shop")


@contextlib.contextmanager
def connect(host, address, port=8092):
    """Yield a connection and the process that has accepted it."""
    with in_network_namespace(host.name):
        connection = socket.create_connection((address, port), 10)
    with connection:
        yield connection, psutil.Process(int(connection.recv(100)))


def is_answered(connection):
    with contextlib.suppress(ConnectionError):
        connection.sendall(b"request")
        return connection.recv(100) == b"request"
    return False


@pytest.mark.parametrize("kind", KINDS)
def test_each_old_task_runs_until_its_own_connection_closes(site, deploy, kind):
    first, second = site.first.host, site.second.host
    routes = {
        "loopback": (first, "127.0.0.1"),
        "second port": (site.client, first.address, 8093),
        "IPv6": (site.client, "fd77::1"),
        "other node": (site.client, second.address),
        "loopback of the other node": (second, "127.0.0.1"),
    }
    deploy(kind)
    with contextlib.ExitStack() as stack:
        clients = {}
        for name, route in routes.items():
            clients[name] = stack.enter_context(connect(*route))
            deploy(kind)
        assert len({process for _, process in clients.values()}) == len(routes)
        for name, (connection, process) in reversed(clients.items()):
            assert is_answered(connection), name
            connection.close()
            wait(lambda process=process: not process.is_running(), f"the exit after {name}")


@pytest.mark.parametrize("node", ["first", "second"])
def test_old_web_server_runs_until_a_connection_by_name_closes(site, node):
    flags = ("--name=api", "--network=back", "--private-network", "--health-http=80/")
    flags += (f"--constraint=node.id=={site.first.id}", "--update-order=start-first")
    site.ctl("service", "create", *flags, "host", sys.executable, "-Sc", WEB_SERVER)
    try:
        template = "--format={{(index .Endpoint.VirtualIPs 0).Addr}}"
        address = site.ctl("service", "inspect", template, "api").partition("/")[0]
        with in_network_namespace(getattr(site, node).host.name):
            connection = socket.create_connection((address, 80), 10)
        with connection:
            connection.sendall(b"first")
            response = connection.recv(100)
            # Two replacements outlast the wait for DNS caches.
            for _ in range(2):
                old = site.task("api").pid
                site.ctl("service", "update", "--detach", "--force", "api")
                wait(lambda old=old: site.task("api").pid != old, "the replacement")
            connection.sendall(b"second")
            assert connection.recv(100) == response
        wait(lambda: not psutil.pid_exists(int(response.split()[2])), "the exit")
    finally:
        site.ctl("service", "rm", "api")


def test_update_continues_while_replicas_drain(site, deploy):
    deploy(replicas=2)
    route = (site.client, site.first.host.address)
    with connect(*route) as (first, process), connect(*route) as (second, other):
        assert process != other
        deploy(replicas=2)
        assert is_answered(first)
        assert is_answered(second)


@pytest.mark.parametrize("is_spread", [False, True])
def test_nothing_waits_if_no_replica_remains(site, deploy, is_spread):
    deploy(replicas=2, is_spread=is_spread)
    route = (site.client, site.first.host.address)
    with connect(*route) as (first, _), connect(*route) as (second, _):
        result = site.first.ctl("service", "stop", "shop_api")
        assert (result.returncode, "interrupted" in result.stderr) == (0, False)
        assert not is_answered(first)
        assert not is_answered(second)


def test_idle_connection_holds_the_task_only_until_the_limit(site, deploy):
    deploy(grace="1s")
    with connect(site.client, site.first.host.address) as (connection, _):
        deploy()
        connection.settimeout(60)
        assert connection.recv(1) == b""
    expected = "interrupted 1 connection after 30s"
    wait(lambda: expected in site.ctl("service", "ps", "--no-trunc", "shop_api"), "the report")
