"""Non-swarm requests, such as run, exec, cp and build, are proxied to the local Docker Engine."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker import APIClient

from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.servers.docker_engine import busybox_tar, docker_daemon, skip_reason

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(180),
]
IMAGE = "127.0.0.1:1/app"


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with docker_daemon() as engine:
        with engine.client() as client:
            client.import_image_from_data(busybox_tar(), repository=IMAGE, tag="1")
        with RealNode("--engine-addr=supervisor://", f"--engine-addr={engine.address}") as node:
            node.options += (f"--listen-engine-api={node.root / 'd.sock'}",)
            node.run()
            yield node


def docker(node: RealNode, *args: str, stdin: str = "") -> str:
    command = ["docker", f"--host=unix://{node.root}/d.sock", *args]
    environment = {"DOCKER_BUILDKIT": "0", "HOME": str(node.root), "PATH": "/usr/bin:/bin"}
    result = subprocess.run(
        command,
        input=stdin,
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def test_container_run_exec_copy_and_remove(node: RealNode, tmp_path: Path) -> None:
    assert "HELLO\n" == docker(
        node, "run", "--rm", "-i", "--net=none", f"{IMAGE}:1", "tr", "a-z", "A-Z", stdin="hello\n"
    )
    run = ("run", "-d", "--name=box", "--net=none", f"{IMAGE}:1", "sh", "-c", "echo up; sleep 1000")
    docker(node, *run)
    assert "up\n" == docker(node, "logs", "box")
    assert "42\n" == docker(node, "exec", "-i", "box", "cat", stdin="42\n"), "EOF is forwarded"
    (tmp_path / "file").write_text("x" * 3_000_000)
    docker(node, "cp", str(tmp_path / "file"), "box:/file")
    docker(node, "cp", "box:/file", str(tmp_path / "back"))
    assert (tmp_path / "file").read_bytes() == (tmp_path / "back").read_bytes()
    assert "box" in docker(node, "ps", "--format={{.Names}}")
    docker(node, "rm", "-f", "box")


def test_built_image_runs_as_service(node: RealNode, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(f'FROM {IMAGE}:1\nENV WHO=me\nCMD ["sleep", "1000"]\n')
    assert "Successfully built" in docker(node, "build", "-t", f"{IMAGE}:2", str(tmp_path))
    create = ("service", "create", "--no-resolve-image", "--name=built", "--detach")
    service = docker(node, *create, f"{IMAGE}:2").strip()
    node.wait_running(service, 1)
    names = docker(node, "ps", "--filter=label=com.docker.swarm.service.name=built", "-q")
    assert 1 == names.count("\n")
    docker(node, "service", "rm", "built")


def test_local_and_swarm_volumes_and_networks_coexist(node: RealNode) -> None:
    docker(node, "volume", "create", "data")
    docker(node, "network", "create", "own")
    docker(node, "network", "create", "--driver=overlay", "wide")
    networks = docker(node, "network", "ls", "--format={{.Name}} {{.Scope}}").splitlines()
    assert {"own local", "wide swarm", "bridge local", "ingress swarm"} <= set(networks)
    assert "data" in docker(node, "volume", "ls", "-q")
    for kind, name in (("network", "own"), ("network", "wide"), ("volume", "data")):
        docker(node, kind, "inspect", name)
        docker(node, kind, "rm", name)


def test_container_name_takes_precedence_over_host_task_id_prefix(node: RealNode) -> None:
    create = ("service", "create", "--no-resolve-image", "--name=plain", "--detach")
    service = docker(node, *create, "host", "sleep", "1000").strip()
    (task,) = node.wait_running(service, 1)
    short = task[:4]
    inspect = ("inspect", "--type=container", "--format={{.Name}}", short)
    assert f"/plain.1.{task}\n" == docker(node, *inspect)
    docker(node, "run", "-d", "--name", short, "--net=none", f"{IMAGE}:1", "sleep", "1000")
    assert f"/{short}\n" == docker(node, *inspect)
    docker(node, "rm", "-f", short)
    docker(node, "service", "rm", "plain")


def test_events_of_the_engine_and_the_cluster_are_merged(node: RealNode) -> None:
    with APIClient(f"unix://{node.root}/d.sock", version="auto") as api:
        options = {"since": time.time(), "filters": {"type": ["volume", "secret"]}, "decode": True}
        live = api.events(**options)
        api.create_volume("watched")
        assert "volume" == next(live)["Type"]
        api.create_secret("watched", b"x")
        assert "secret" == next(live)["Type"]
        live.close()
        past = api.events(until=time.time(), **options)
        assert ["local", "swarm"] == [event["scope"] for event in past]


def test_engine_is_reached_over_tls(tls: Path) -> None:
    files = (f"--tlscacert={tls}/ca.pem", f"--tlscert={tls}/cert.pem", f"--tlskey={tls}/key.pem")
    with (
        docker_daemon("--host=tcp://127.0.0.1:2376", "--tlsverify", *files) as engine,
        RealNode("--engine-addr=tcp://localhost:2376") as node,
    ):
        node.environment |= {
            "DOCKER_TLS_VERIFY": "1",
            "DOCKER_CERT_PATH": str(tls),
            "PYTHONPATH": str(ROOT),
        }
        command = engine.nsenter_command(
            *node.argv("run", f"--listen-engine-api={node.root}/d.sock")
        )
        with node.log_path.open("ab") as log:
            process = subprocess.Popen(command, env=node.environment, stderr=log)
        try:
            wait(node.is_ready)
            assert "busybox" in docker(node, "images")
            reverse = ("run", "--rm", "-i", "--net=none", "busybox", "tac")
            assert 3_000_000 == len(docker(node, *reverse, stdin=("x" * 99 + "\n") * 30_000))
            assert "Traceback" not in node.log
        finally:
            process.terminate()
            process.wait()
