"""swarmctl exec and cp with containers, and the Docker CLI with host processes."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from random import Random

import pytest

from swarmd.config import ENGINE_API_SOCKET
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.exec_client import run_ctl, spawn_ctl
from tests.support.servers.docker_engine import IMAGE, Dockerd, remove_task_files

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def node(dockerd: Dockerd) -> Iterator[RealNode]:
    with RealNode("--engine-addr=supervisor://", f"--engine-addr={dockerd.address}") as node:
        node.run()
        flags = ("--name=box", "--user=1234", "--env=COLOR=red", "--stop-signal=KILL")
        flags += ("--mount=type=tmpfs,target=/data,tmpfs-mode=1777",)
        result = node.ctl("service", "create", *flags, IMAGE, "sleep", "1000")
        assert 0 == result.returncode, result.stderr
        yield node
        node.ctl("service", "rm", "box")
        remove_task_files(StateDir(node.state_dir))


def docker(node: RealNode, *args: str, stdin: bytes = b"") -> "subprocess.CompletedProcess[bytes]":
    if shutil.which("docker") is None:
        pytest.skip("not installed: docker")
    host = f"unix://{node.socket.with_name(ENGINE_API_SOCKET)}"
    command = ["docker", "-H", host, *args]
    return subprocess.run(command, input=stdin, capture_output=True, timeout=120, check=False)


def test_container_streams_and_exit_code(node):
    data = Random(1).randbytes(2 << 20)
    script = "cat; echo $(id -u) $COLOR $SIZE $PWD >&2; exit 7"
    options = ("-i", "-e", "SIZE=2", "-w", "/data")
    result = run_ctl(node, "exec", *options, "box", "sh", "-c", script, stdin=data)
    assert (7, b"1234 red 2 /data\n") == (result.returncode, result.stderr)
    assert data == result.stdout


def test_container_terminal(node):
    script = 'until [ "$(stty size)" = "24 80" ]; do sleep 0.1; done; echo ok'
    assert run_ctl(node, "exec", "-t", "box", "sh", "-c", script).stdout.endswith(b"ok\r\n")


def test_missing_program_in_container(node):
    result = run_ctl(node, "exec", "box", "no-such-program")
    assert (127, b"") == (result.returncode, result.stdout)
    assert b"no-such-program" in result.stderr


def test_container_command_is_stopped_if_its_client_is_killed(node):
    with spawn_ctl(node, "exec", "box", "sh", "-c", "echo $$; exec sleep 1000") as client:
        pid = int(client.stdout.readline())
    gone = ("exec", "box", "sh", "-c", f"test ! -e /proc/{pid}")
    wait(lambda: run_ctl(node, *gone).returncode == 0, "the command to exit", 90)


def test_container_copy(node, tmp_path):
    (tmp_path / "site").mkdir()
    (tmp_path / "site/page").write_text("hello")
    assert 0 == run_ctl(node, "cp", f"{tmp_path}/site", "box:/data/renamed").returncode
    assert 0 == run_ctl(node, "cp", "box:/data/renamed", str(tmp_path)).returncode
    assert "hello" == (tmp_path / "renamed/page").read_text()

    denied = run_ctl(node, "cp", f"{tmp_path}/site/page", "box:/")
    assert 1 == denied.returncode
    assert b"Permission denied" in denied.stderr


def test_one_off_container(node):
    result = run_ctl(node, "exec", "--one-off", "box", "sh", "-c", "echo $(id -u) $COLOR")
    assert (0, b"1234 red\n") == (result.returncode, result.stdout)


def test_docker_cli_with_a_host_process(node):
    script = "trap 'exit 42' USR1; touch $READY; while :; do sleep 0.1; done"
    ready = node.root / "ready"
    service_id = node.create_service("sh", "-c", script, env=[f"READY={ready}"])
    (task_id,) = node.wait_running(service_id, 1)
    wait(ready.exists, "the signal handler", 90)

    script = "cat; echo $READY $A $(id -u) >&2; exit 3"
    result = docker(node, "exec", "-i", "-e", "A=b", task_id, "sh", "-c", script, stdin=b"in")
    assert (3, b"in") == (result.returncode, result.stdout)
    assert f"{ready} b {os.getuid()}\n" == result.stderr.decode()
    assert b"/dev/pts/" in docker(node, "exec", "-t", task_id, "tty").stdout
    assert 127 == docker(node, "exec", task_id, "no-such-program").returncode
    assert 0 == docker(node, "exec", "-d", task_id, "sleep", "1000").returncode

    stats = json.loads(docker(node, "stats", "--no-stream", "--format=json", task_id).stdout)
    assert int(stats["PIDs"]) >= 1
    assert not stats["MemUsage"].startswith("0B")

    assert 0 == docker(node, "kill", "-s", "USR1", task_id).returncode
    assert b"42\n" == docker(node, "wait", task_id).stdout
    node.remove_service(service_id)
