"""What is the node's own engine's goes to it as it is: runs, pipes, copies, builds."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker import APIClient

from tests.support.cluster import RealNode, wait
from tests.support.docker_engine import busybox_tar, docker_daemon, skip_reason
from tests.support.paths import ROOT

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


def docker(node: RealNode, *words: str, given: str = "") -> str:
    command = ["docker", f"--host=unix://{node.root}/d.sock", *words]
    environment = {"DOCKER_BUILDKIT": "0", "HOME": str(node.root), "PATH": "/usr/bin:/bin"}
    done = subprocess.run(
        command,
        input=given,
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_container_is_run_entered_copied_from_and_removed(node: RealNode, tmp_path: Path) -> None:
    assert "HELLO\n" == docker(
        node, "run", "--rm", "-i", "--net=none", f"{IMAGE}:1", "tr", "a-z", "A-Z", given="hello\n"
    )
    run = ("run", "-d", "--name=box", "--net=none", f"{IMAGE}:1", "sh", "-c", "echo up; sleep 1000")
    docker(node, *run)
    assert "up\n" == docker(node, "logs", "box")
    assert "42\n" == docker(node, "exec", "-i", "box", "cat", given="42\n"), "its input ends"
    (tmp_path / "file").write_text("x" * 3_000_000)
    docker(node, "cp", str(tmp_path / "file"), "box:/file")
    docker(node, "cp", "box:/file", str(tmp_path / "back"))
    assert (tmp_path / "file").read_bytes() == (tmp_path / "back").read_bytes()
    assert "box" in docker(node, "ps", "--format={{.Names}}")
    docker(node, "rm", "-f", "box")


def test_an_image_is_built_and_run_by_a_service(node: RealNode, tmp_path: Path) -> None:
    (tmp_path / "Dockerfile").write_text(f'FROM {IMAGE}:1\nENV WHO=me\nCMD ["sleep", "1000"]\n')
    assert "Successfully built" in docker(node, "build", "-t", f"{IMAGE}:2", str(tmp_path))
    create = ("service", "create", "--no-resolve-image", "--name=built", "--detach")
    service = docker(node, *create, f"{IMAGE}:2").strip()
    node.wait_running(service, 1)
    names = docker(node, "ps", "--filter=label=com.docker.swarm.service.name=built", "-q")
    assert 1 == names.count("\n")
    docker(node, "service", "rm", "built")


def test_volumes_and_networks_of_the_engine_stand_beside_the_clusters(node: RealNode) -> None:
    docker(node, "volume", "create", "data")
    docker(node, "network", "create", "own")
    docker(node, "network", "create", "--driver=overlay", "wide")
    listed = docker(node, "network", "ls", "--format={{.Name}} {{.Scope}}").splitlines()
    assert {"own local", "wide swarm", "bridge local", "ingress swarm"} <= set(listed)
    assert "data" in docker(node, "volume", "ls", "-q")
    for kind, name in (("network", "own"), ("network", "wide"), ("volume", "data")):
        docker(node, kind, "inspect", name)
        docker(node, kind, "rm", name)


def test_a_container_named_like_the_start_of_a_host_tasks_id_is_itself(node: RealNode) -> None:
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
        command = engine._entered(*node.argv("run", f"--listen-engine-api={node.root}/d.sock"))
        with node.log_path.open("ab") as log:
            process = subprocess.Popen(command, env=node.environment, stderr=log)
        try:
            wait(node.is_ready)
            assert "busybox" in docker(node, "images")
            reverse = ("run", "--rm", "-i", "--net=none", "busybox", "tac")
            assert 3_000_000 == len(docker(node, *reverse, given=("x" * 99 + "\n") * 30_000))
            assert "Traceback" not in node.log
        finally:
            process.terminate()
            process.wait()
