"""A node's HTTP listeners keep serving under a memory cap while one client exceeds its budgets."""

import contextlib
import json
import re
import socket
import subprocess
import sys
from http.client import HTTPConnection
from urllib.parse import urlsplit

import psutil
import pytest

from swarmd.rpc.unix_http import UnixConnection
from tests.support.faults.memory_cap import memory_cap
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from workers.web.http import limits

pytestmark = pytest.mark.timeout(120)
UNFINISHED_HEAD = b"GET / HTTP/1.1\r\nHost: x\r\n" + (b"A: " + b"x" * 50_000 + b"\r\n") * 20
UNFINISHED_BODY = b"POST /configs/create HTTP/1.1\r\nHost: x\r\nContent-Length: 4000000\r\n\r\n"
PING = """import sys
from swarmd.rpc.unix_http import UnixConnection
client = UnixConnection(sys.argv[1])
client.request("GET", "/nodes")
print(client.getresponse().status)"""


@pytest.fixture(scope="module")
def node():
    port = free_port()
    with RealNode("--engine-addr=supervisor://", f"--listen-metrics=127.0.0.1:{port}") as node:
        node.run()
        node.metrics, node.api = ("127.0.0.1", port), str(node.root / "swarmd-docker.sock")
        log_in(node)
        assert 200 == status_for_another_process(node)
        node.web = psutil.Process(node.worker_pid("web"))
        yield node
        assert "Traceback" not in node.log


@pytest.fixture
def connect(node):
    def connect(address, data=b""):
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
        client = stack.enter_context(socket.socket(family))
        client.connect(address)
        with contextlib.suppress(ConnectionError):
            client.sendall(data)
        return client

    with contextlib.ExitStack() as stack:
        yield connect
    wait(lambda: node.web.num_fds() < 50, "the connections to close")


def log_in(node):
    link = urlsplit(json.loads(request(node.api, "/swarmd/pages", "POST").body)["Link"])
    node.dashboard = link.hostname, link.port
    page = request(node.dashboard, f"/?{link.query}").body.decode()
    node.session = "Bearer " + re.search(r'name="session" content="(.+)"', page)[1]


def request(address, path, method="GET", **headers):
    client = UnixConnection(address) if isinstance(address, str) else HTTPConnection(*address)
    with contextlib.closing(client):
        client.request(method, path, headers=headers)
        response = client.getresponse()
        response.body = response.read()
        return response


def status_for_another_process(node):
    return int(subprocess.check_output([sys.executable, "-c", PING, node.api]))


def responses(clients):
    """Return the responses that have arrived so far."""
    received = b""
    for client in clients:
        with contextlib.suppress(OSError):
            received += client.recv(1000, socket.MSG_DONTWAIT)
    return received


@pytest.mark.parametrize("path", ["/live", "/logs/x", "/service/x", "/node/x", "/usage/x", "/stop"])
def test_dashboard_requires_a_session(node, path):
    for method in ("GET", "POST"):
        assert 403 == request(node.dashboard, path, method).status
        assert 403 == request(node.dashboard, path, method, Authorization="Bearer x").status


def test_revocation_refuses_an_action_whose_body_is_pending(node, connect):
    head = (
        f"POST /stop HTTP/1.1\r\nHost: localhost:1\r\nAuthorization: {node.session}\r\n"
        "Content-Type: application/json\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
    )
    client = connect(node.dashboard, head.encode())
    assert b" 100 " in client.recv(999)
    request(node.api, "/swarmd/pages", "DELETE")
    log_in(node)
    client.sendall(b"{}")
    assert b" 403 " in client.recv(999)


@pytest.mark.parametrize(("listener", "limit"), [("dashboard", 96), ("api", 384)])
def test_idle_connections_are_evicted(node, connect, listener, limit):
    for _ in range(800):
        connect(getattr(node, listener))
    assert 200 == request(node.dashboard, "/usage/x", Authorization=node.session).status
    assert 200 == request(node.api, "/_ping").status
    assert node.web.num_fds() < limit + 50


@pytest.mark.parametrize(
    ("listener", "data"),
    [
        ("dashboard", UNFINISHED_HEAD),
        ("api", UNFINISHED_HEAD),
        ("api", UNFINISHED_BODY + bytes(1 << 20)),
    ],
    ids=["dashboard headers", "API headers", "API body"],
)
def test_unfinished_requests_are_refused(node, connect, listener, data):
    with memory_cap(node.web.pid, 64, thread_stacks_mib=32):
        clients = [connect(getattr(node, listener), data) for _ in range(200)]
        assert 200 == request(node.dashboard, "/usage/x", Authorization=node.session).status
        assert 200 == status_for_another_process(node)
        assert b"too many buffered request bytes" in responses(clients)


def test_concurrent_requests_are_limited(node, connect):
    for _ in range(limits.CALLS.per_client):
        connect(node.api, UNFINISHED_BODY)
    assert 200 == status_for_another_process(node)
    assert b"too many concurrent requests" in request(node.api, "/_ping").body


def test_busy_connections_are_limited(node, connect):
    with memory_cap(node.web.pid, 64, thread_stacks_mib=32):
        for _ in range(limits.CONNECTIONS.per_client):
            assert b" 200 " in connect(node.api, b"GET /events HTTP/1.1\r\nHost: x\r\n\r\n").recv(
                999
            )
        response = request(node.api, "/_ping")
        assert 429 == response.status
        assert b"too many connections: the limit is 384 per client" in response.body
        assert 200 == status_for_another_process(node)


def test_metrics_listener_rejects_large_and_incomplete_requests(node, connect):
    with memory_cap(node.worker_pid("manager"), 32, thread_stacks_mib=1024):
        clients = [connect(node.metrics, UNFINISHED_HEAD) for _ in range(100)]
        assert b"swarm_manager_nodes" in request(node.metrics, "/metrics").body
        assert b" 431 " in responses(clients)
        assert b" 408 " in connect(node.metrics, b"GET /").recv(100)
