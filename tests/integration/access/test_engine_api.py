"""Roles in the Engine API, with the Docker CLI and a Docker Engine."""

import contextlib
import json
import shutil
import subprocess
import sys

import pytest

from swarmd.config import ENGINE_API_SOCKET, user_socket
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode
from tests.support.nodes.unix_users import open_to_users
from tests.support.servers.docker_engine import IMAGE, docker_daemon, remove_task_files
from workers.web.http.limits import CALLS

pytestmark = [
    pytest.mark.skipif(not shutil.which("docker"), reason="not installed: docker"),
    pytest.mark.timeout(180),
]
STACK = """
version: "3.9"
services:
  web:
    image: host
    command: sh -c "echo hello from {name}; exec sleep 1000"
    environment: [PASSWORD=hunter2-{name}]
    user: nobody
    secrets: [key]
    deploy: {{labels: {{swarmd.sandbox: "true"}}}}
secrets:
  key: {{file: /etc/passwd}}
"""
HOLD_REQUESTS = r"""
import socket, sys
clients = [socket.socket(socket.AF_UNIX) for _ in range(int(sys.argv[2]))]
for client in clients:
    client.connect(sys.argv[1])
    client.sendall(b"POST /services/create HTTP/1.1\r\nHost: docker\r\nContent-Length: 2\r\n")
    client.sendall(b"Expect: 100-continue\r\n\r\n")
    assert b" 100" in client.recv(4096)
print("ready", flush=True)
sys.stdin.read()
"""


@pytest.fixture(scope="module")
def node():
    with (
        docker_daemon() as engine,
        RealNode("--engine-addr=supervisor://", f"--engine-addr={engine.address}") as node,
    ):
        open_to_users(node)
        node.environment["DOCKER_SERVICE_PREFER_OFFLINE_IMAGE"] = "1"  # contact no registry
        node.run()
        for name in ("shop", "bank"):
            admin(node, "stack", "deploy", "-c-", name, stdin=STACK.format(name=name))
        node.settled()
        yield node
        remove_task_files(StateDir(node.state_dir))


def admin(node, *args, stdin=""):
    """Run the Docker CLI as root on the socket of admins."""
    argv = ["docker", f"-H=unix://{node.root / ENGINE_API_SOCKET}", *args]
    result = subprocess.run(
        argv, input=stdin, env=node.environment, capture_output=True, text=True, check=False
    )
    assert 0 == result.returncode, result.stderr
    return result.stdout


def socket_path(node):
    return user_socket(node.root / ENGINE_API_SOCKET)


def command(user, *args):
    return "docker", f"-H=unix://{socket_path(user.node)}", *args


def docker(user, *args, stdin=""):
    result = user.run(*command(user, *args), stdin=stdin)
    assert 0 == result.returncode, result.stderr
    return result.stdout


def refusal(user, *args, stdin=""):
    result = user.run(*command(user, *args), stdin=stdin)
    assert result.returncode, result.stdout
    return result.stderr


@contextlib.contextmanager
def spawn(user, *argv):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(user.argv(*argv), env=user.environment, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def test_user_without_a_role_is_refused(users):
    users[1].grant("viewer")
    for args in (("service", "ls"), ("version",), ("ps",)):
        assert "games cannot use this cluster" in refusal(users[0], *args)


def test_viewer_reads_only_its_stack_without_values(users):
    user = users[0].grant("viewer", "--stack=shop")
    assert "shop_web 1/1\n" == docker(user, "service", "ls", "--format={{.Name}} {{.Replicas}}")
    assert "shop\n" == docker(user, "stack", "ls", "--format={{.Name}}")
    assert "shop_web" in docker(user, "stack", "services", "shop")
    assert "shop_web.1" in docker(user, "stack", "ps", "shop")
    assert "Leader" in docker(user, "node", "ls")
    assert "hello from shop" in docker(user, "service", "logs", "shop_web")
    task_id = docker(user, "service", "ps", "-q", "shop_web").split()[0]
    details = docker(user, "inspect", "--type=task", task_id)
    details += docker(user, "service", "inspect", "shop_web")
    assert (2, 0) == (details.count("PASSWORD="), details.count("hunter2"))
    assert "bank_web" in refusal(user, "service", "logs", "bank_web")
    assert "requires the operator role" in refusal(user, "service", "scale", "-d", "shop_web=2")


def test_limited_user_sees_nothing_of_the_node(node, users):
    user = users[0].grant("deployer", "--run-as=nobody", "--no-private-network")
    admin(node, "network", "create", "local-only")
    assert "1\n" == admin(node, "info", "--format={{.Images}}")
    assert "0\n" == docker(user, "info", "--format={{.Images}}")
    assert "local-only" not in docker(user, "network", "ls")
    assert "not found" in refusal(user, "network", "rm", "local-only")
    events = docker(user, "events", "--since=1", "--until=0s", "--format={{.Scope}}")
    assert {"swarm"} == set(events.split())
    for args in (
        ("ps",),
        ("images",),
        ("run", "--rm", IMAGE, "true"),
        ("volume", "create", "data"),
        ("network", "prune", "-f"),
        ("swarm", "unlock-key"),
        ("swarm", "join-token", "worker"),
    ):
        assert "requires the admin role" in refusal(user, *args)


def test_limited_user_cannot_send_a_regular_expression(node, users):
    user, flags = users[0].grant("viewer"), ("network", "ls", "--format={{.Name}}")
    assert "shop_default\n" == admin(node, *flags, "--filter=name=^s.*t$")
    assert "" == docker(user, *flags, "--filter=name=^s.*t$")
    assert "shop_default\n" == docker(user, *flags, "--filter=name=^shop_")


def test_operator_scales_and_restarts_without_losing_values(node, users):
    user = users[0].grant("operator", "--stack=shop")
    error = refusal(user, "service", "update", "-d", "--env-add=A=b", "shop_web")
    assert "requires the deployer role for stack shop" in error
    docker(user, "service", "scale", "-d", "shop_web=2")
    docker(user, "service", "update", "-d", "--force", "shop_web")
    (service,) = json.loads(admin(node, "service", "inspect", "shop_web"))
    assert 2 == service["Spec"]["Mode"]["Replicated"]["Replicas"]
    assert ["PASSWORD=hunter2-shop"] == service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"]


def test_deployer_deploys_and_removes_its_stack(node, users):
    user = users[0].grant("deployer", "--stack=blog", "--run-as=nobody", "--no-private-network")
    stack = STACK.format(name="blog")
    node.clear_log()
    for text in (stack, stack.replace("hello", "goodbye")):
        docker(user, "stack", "deploy", "-c-", "blog", stdin=text)
    assert "games on " in node.ctl("service", "history", "blog_web").stdout
    assert "refused a request" not in node.log
    as_root = stack.replace("nobody", "root")
    assert "--user root" in refusal(user, "stack", "deploy", "-c-", "blog", stdin=as_root)
    assert "permission denied" in refusal(user, "stack", "deploy", "-c-", "shop", stdin=stack)
    docker(user, "stack", "rm", "blog")


def test_revocation_ends_events(users):
    user = users[0].grant("viewer", "--stack=shop")
    with spawn(user, *command(user, "events", "--since=1")) as events:
        assert events.stdout.readline()
        user.revoke()
        assert "bank" not in events.communicate(timeout=30)[0]


def test_revocation_ends_a_hijacked_connection_of_an_admin(node, users):
    user = users[0].grant("admin")
    admin(node, "run", "-d", "--name=box", "--network=none", IMAGE, "sleep", "1000")
    assert "1\n" == docker(user, "info", "--format={{.Images}}")
    with spawn(user, *command(user, "exec", "-i", "box", "cat")) as session:
        print("ping", file=session.stdin, flush=True)
        assert "ping\n" == session.stdout.readline()
        user.revoke()
        session.wait(30)


def test_processes_of_a_user_share_one_budget(node, users):
    user, other = users[0].grant("viewer"), users[1].grant("viewer")
    argv = (sys.executable, "-c", HOLD_REQUESTS, str(socket_path(node)), str(CALLS.per_client))
    with spawn(user, *argv) as holder:
        assert "ready\n" == holder.stdout.readline()
        assert "too many concurrent requests" in refusal(user, "node", "ls")
        docker(other, "node", "ls")
        admin(node, "node", "ls")
