"""Manage swarmd with real Docker clients: two CLI versions, the Python SDK and Prometheus."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import docker
import pytest
from docker.errors import APIError, NotFound
from docker.types import ServiceMode

from swarmd import api
from tests.interop.docker_api.clients import CLIENTS
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.interop, pytest.mark.timeout(180)]
SLEEP = ("host", "sleep", "1000")
Docker = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture(scope="module")
def node(tls: Path) -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://", f"--engine-api-tls={tls}") as node:
        node.port = free_port()
        node.options += (
            f"--listen-engine-api={node.root / 'swarmd-docker.sock'}",
            f"--listen-engine-api=tcp://127.0.0.1:{node.port}",
        )
        node.run()
        yield node


@pytest.fixture(autouse=True)
def remove_services(node: RealNode) -> Iterator[None]:
    """Remove the services that a failed test leaves, so that the next test is not affected."""
    yield
    for service in node.call("ListServices", api.ListServicesRequest()).services:
        node.remove_service(service.id)


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, node: RealNode) -> Docker:
    """Return a function that runs the Docker CLI against the node and checks its exit status."""

    def run(*args: str, status: int = 0, stdin: str = "") -> "subprocess.CompletedProcess[str]":
        result = subprocess.run(
            [request.param, *args],
            env={"DOCKER_HOST": f"unix://{node.root}/swarmd-docker.sock", "HOME": str(node.root)},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert status == result.returncode, result.stderr
        return result

    return run


@pytest.fixture
def sdk(node: RealNode) -> Iterator[docker.DockerClient]:
    client = docker.DockerClient(f"unix://{node.root}/swarmd-docker.sock", version="auto")
    yield client
    client.close()


def test_docker_swarm_tutorial(client: Docker, node: RealNode) -> None:
    options = ("--no-resolve-image", "--name=helloworld", "--replicas=1", "--update-monitor=100ms")
    create = ("service", "create", *options)
    assert "converged" in client(*create, *SLEEP).stdout
    assert ["helloworld", "1/1"] == client(
        *("service", "ls", "--format={{.Name}} {{.Replicas}}")
    ).stdout.split()
    assert "Replicas:\t2" in client(*("service", "scale", "--detach", "helloworld=2")).stdout or (
        "helloworld scaled to 2" in client("service", "scale", "--detach", "helloworld=2").stdout
    )
    service = json.loads(client("service", "inspect", "helloworld").stdout)[0]
    assert {"Replicated": {"Replicas": 2}} == service["Spec"]["Mode"]
    node.wait_running(service["ID"], 2)
    assert 2 == client("service", "ps", "-q", "helloworld").stdout.count("\n")
    assert 2 == client("ps", "-q").stdout.count("\n"), "docker ps must list host tasks"
    # Wait for the update to finish, or the rollback could conflict with the manager's writes.
    client("service", "update", "--env-add=LEVEL=debug", "helloworld")
    client("service", "rollback", "--detach", "helloworld")
    node_id = client("node", "ls", "-q").stdout.strip()
    client("node", "update", "--availability=drain", node_id)
    wait(lambda: not client("ps", "-q").stdout, "the node to drain")
    client("node", "update", "--availability=active", node_id)
    client("service", "rm", "helloworld")
    assert "helloworld" not in client("service", "ls").stdout


def test_stack_deploy_is_idempotent_and_stack_can_be_removed(
    client: Docker, node: RealNode, tmp_path: Path
) -> None:
    (tmp_path / "key").write_text("hush")
    file = tmp_path / "shop.yml"
    file.write_text("""
version: "3.8"
services:
  db: {image: host, command: sleep 1000, networks: [back], secrets: [key]}
  web: {image: host, command: sleep 1000, networks: [back], deploy: {replicas: 2}}
networks: {back: {}}
secrets: {key: {file: ./key}}
""")
    deploy = ("stack", "deploy", "--resolve-image=never", f"--compose-file={file}", "shop")
    client(*deploy)
    wait(lambda: len(node.running()) == 3, "three tasks")
    before = node.running()
    assert "nothing is attached to shop_back" in client(*deploy).stderr
    assert before == node.running(), "redeploying must not restart tasks"
    assert {"shop_db 1/1", "shop_web 2/2"} == set(
        client("stack", "services", "--format={{.Name}} {{.Replicas}}", "shop").stdout.splitlines()
    )
    client("stack", "rm", "shop")
    assert "" == client("secret", "ls", "-q").stdout


def test_secrets_configs_tokens_and_events(client: Docker) -> None:
    client("secret", "create", "pass", "-", stdin="hush")
    client("config", "create", "conf", "-", stdin="a=1")
    assert "a=1" in client("config", "inspect", "--pretty", "conf").stdout
    assert "SWMTKN-1-" in client("swarm", "join-token", "worker").stdout
    assert "Is Manager: true" in client("info").stdout
    client("swarm", "update", "--task-history-limit=3")
    assert "already part of a swarm" in client("swarm", "init", status=1).stderr
    client("secret", "rm", "pass")
    client("config", "rm", "conf")

    def last_two() -> list[str]:
        """Return the last two actions. The CLI omits events from the current second."""
        output = client("events", "--since=1m", "--until=0s", "--filter=type=secret").stdout
        return [line.split()[2] for line in output.splitlines()][-2:]

    wait(lambda: ["create", "remove"] == last_two(), "both events")


def test_sdk_manages_services_nodes_and_secrets(sdk: docker.DockerClient, node: RealNode) -> None:
    service = sdk.services.create(
        "host", command=["sh", "-c", "echo hello; sleep 1000"], name="py", labels={"a": "b"}
    )
    assert [service.id] == [
        listed.id for listed in sdk.services.list(filters={"name": "py"}, status=True)
    ]
    assert service.scale(2)
    assert len(node.wait_running(service.id, 2)) == len(
        service.tasks(filters={"desired-state": "running"})
    )
    wait(lambda: b"".join(service.logs(stdout=True)).count(b"hello") >= 2, "both tasks' logs")
    service.reload()
    assert service.update(mode=ServiceMode("replicated", replicas=1)) == {"Warnings": None}
    (manager,) = sdk.nodes.list(filters={"role": "manager"})
    assert manager.update({**manager.attrs["Spec"], "Labels": {"rack": "a"}})
    assert "SWMTKN-1-" in sdk.swarm.attrs["JoinTokens"]["Worker"]
    secret = sdk.secrets.create(name="py", data=b"x")
    with pytest.raises(APIError, match="secret py already exists"):
        sdk.secrets.create(name="py", data=b"x")
    assert secret.remove()
    assert service.remove()
    with pytest.raises(NotFound):
        sdk.services.get("py")


@pytest.mark.parametrize(
    "change",
    [lambda service: service.scale(2), lambda service: service.update(labels={"a": "b"})],
    ids=["scale", "label"],
)
def test_sdk_does_not_replace_tasks_when_it_sends_back_defaults(sdk, node, change) -> None:
    service = sdk.services.create("host", command=["sleep", "1000"], name="steady")
    before = node.wait_running(service.id, 1)
    request = api.GetServiceRequest(service_id=service.id)
    task_spec = node.call("GetService", request).service.spec.task
    change(service)
    service.reload()
    assert task_spec == node.call("GetService", request).service.spec.task
    replicas = service.attrs["Spec"]["Mode"]["Replicated"]["Replicas"]
    running = node.wait_running(service.id, replicas)
    assert before.items() <= running.items()
    service.update(stop_grace_period=3 * 10**9)  # not the default, so it replaces the tasks
    node.wait_running(service.id, replicas, exclude=running)


def test_tls_listener_requires_trusted_client_certificate(node: RealNode, tls: Path) -> None:
    def list_nodes(*flags: str) -> "subprocess.CompletedProcess[str]":
        host = f"--host=tcp://localhost:{node.port}"
        command = [CLIENTS[0], host, *flags, "node", "ls", "--format={{.Status}}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)

    files = (f"--tlscacert={tls}/ca.pem", f"--tlscert={tls}/cert.pem", f"--tlskey={tls}/key.pem")
    assert "Ready\n" == list_nodes("--tlsverify", *files).stdout
    assert list_nodes().returncode
    assert list_nodes("--tls").returncode


def test_idle_and_misbehaving_clients_do_not_block_others(
    node: RealNode, sdk: docker.DockerClient
) -> None:
    service = sdk.services.create("host", command=["sleep", "1000"], name="quiet")
    with contextlib.ExitStack() as stack:
        idle = [stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(200)]
        for connection in idle:
            connection.connect(f"{node.root}/swarmd-docker.sock")
            connection.settimeout(60)
        follow = f"GET /services/{service.id}/logs?follow=1&stdout=1 HTTP/1.1\r\nHost: x\r\n\r\n"
        idle[0].sendall(follow.encode())
        assert b" 200 " in idle[0].recv(100)
        body = b"x" * (5 << 20)  # over the limit, and larger than the socket's buffer
        head = f"POST /services/create HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
        idle[1].sendall(head.encode() + body)
        assert b" 413 " in idle[1].recv(100)
        assert [service.id] == [listed.id for listed in sdk.services.list()]
    assert service.remove()


def test_reconnects_to_restarted_manager_and_worker_returns_503(
    node: RealNode, sdk: docker.DockerClient
) -> None:
    assert sdk.nodes.list()
    os.kill(node.worker_pid("manager"), signal.SIGKILL)
    assert sdk.services.create("host", command=["sleep", "9"], name="after").remove()
    with RealNode("--engine-addr=supervisor://") as worker:
        token = sdk.swarm.attrs["JoinTokens"]["Worker"]
        worker.environment |= {"SWARMD_JOIN_ADDR": node.remote, "SWARMD_JOIN_TOKEN": token}
        worker.run()
        client = docker.DockerClient(f"unix://{worker.root}/swarmd-docker.sock", version="auto")
        with pytest.raises(APIError, match="This node is not a swarm manager") as error:
            client.services.list()
        assert 503 == error.value.status_code
        assert "active" == client.info()["Swarm"]["LocalNodeState"]
        client.close()


@pytest.mark.skipif(shutil.which("prometheus") is None, reason="not installed: prometheus")
def test_prometheus_discovers_nodes(node: RealNode, tmp_path: Path) -> None:
    host, port = f"unix://{node.root}/swarmd-docker.sock", free_port()
    (tmp_path / "prometheus.yml").write_text(
        json.dumps(
            {
                "scrape_configs": [
                    {"job_name": "s", "dockerswarm_sd_configs": [{"host": host, "role": "nodes"}]}
                ]
            }
        )
    )
    command = [
        *("prometheus", f"--config.file={tmp_path}/prometheus.yml"),
        *(f"--storage.tsdb.path={tmp_path}/data", f"--web.listen-address=127.0.0.1:{port}"),
    ]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        wait(lambda: "__meta_dockerswarm" in _fetch_targets(port), "a discovered node")
    finally:
        process.terminate()
        process.wait(20)


def _fetch_targets(port: int) -> str:
    try:
        with urlopen(f"http://127.0.0.1:{port}/api/v1/targets") as response:
            return str(response.read().decode())
    except HTTPError as error:
        error.close()
    except OSError:
        pass
    return ""
