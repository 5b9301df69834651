"""Permanent startup errors exit with status 78 and a one-line message, without side effects."""

import os
import shutil
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmd.errors import ExitStatus
from tests.interop.docker_hosts import docker_host
from tests.support.manual.advice import follow
from tests.support.network.networks import lan
from tests.support.nodes.cluster import RealNode

pytestmark = [pytest.mark.faults, pytest.mark.timeout(120)]


def test_state_directory_in_use_is_rejected(
    node: RealNode,
) -> None:
    first = node.run()
    before = [node.worker_pid(name) for name in ("manager", "agent")]
    with RealNode(state_dir=node.state_dir) as second:
        status, line = second.run_until_exit()
        assert ExitStatus.CANNOT_BOOT == status
        assert f"{node.state_dir} is in use by another swarmd, pid {first.pid}" in line
        assert before == [node.worker_pid(name) for name in ("manager", "agent")]
        assert [] == node.tasks()  # the first node still responds


def test_control_socket_in_use_is_rejected(node: RealNode) -> None:
    node.run()
    with RealNode() as second:
        second.socket = node.socket
        status, line = second.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert f"control socket {node.socket} is in use" in line
    assert [] == node.tasks()


def test_stale_control_socket_is_replaced(node: RealNode) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(node.socket))
    node.run()
    assert [] == node.tasks()


def test_regular_file_at_socket_path_is_preserved(node: RealNode) -> None:
    node.socket.write_text("precious")
    status, line = node.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert f"control socket {node.socket}: it exists and is not a socket" in line
    assert "precious" == node.socket.read_text()


def test_overlong_socket_path_is_rejected(node: RealNode) -> None:
    node.socket = node.root / ("s" * 108)
    status, line = node.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert str(node.socket) in line
    assert "at most 107" in line


def test_remote_port_in_use_is_rejected(node: RealNode) -> None:
    host, _, port = node.remote.partition(":")
    with socket.create_server((host, int(port))):
        status, line = node.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert f"cannot listen on {node.remote}: it is in use" in line


def test_start_under_supervisord_reports_error_in_one_line(node: RealNode) -> None:
    host, _, port = node.remote.partition(":")
    with socket.create_server((host, int(port))):
        result = node.swarmd("start")
    assert 1 == result.returncode
    assert 1 == len(result.stderr.splitlines())
    assert f"cannot listen on {node.remote}: it is in use" in result.stderr
    log = (node.state_dir / "log" / "swarmd.log").read_text()
    assert 1 == log.count("node failed")  # supervisord did not retry
    node.start()  # succeeds now that the port is free


def test_read_only_state_directory_is_reported(
    node: RealNode, mount: Callable[[str], Path]
) -> None:
    if os.getuid() == 0:
        node.state_dir = mount("ro,size=1m")
    else:
        node.state_dir.mkdir(mode=0o500)
    status, line = node.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert str(node.state_dir) in line
    assert "cannot use the state directory" in line


def test_docker_manager_directory_is_rejected_and_unchanged(
    node: RealNode,
) -> None:
    with lan() as net, docker_host(net) as docker:
        docker.docker("swarm", "init", f"--advertise-addr={docker.host.address}")
        docker.stop()
        shutil.copytree(docker.root / "data" / "swarm", node.state_dir)
    before = contents(node.state_dir)
    status, line = node.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert f"{node.state_dir / 'raft'} is the store of a SwarmKit manager" in line
    assert before == contents(node.state_dir)
    output = follow(node, line, "swarmd import --state-dir --into", DIR=node.root / "imported")
    assert "imported cluster" in output


def contents(directory: Path) -> dict[Path, bytes]:
    """Map every path under the directory to its contents."""
    return {path: path.read_bytes() if path.is_file() else b"" for path in directory.rglob("*")}


@pytest.mark.parametrize(
    ("flag", "value"),
    [("--listen-remote-api", "nowhere"), ("--log-level", "loud"), ("--election-tick", "soon")],
)
def test_invalid_flag_value_is_reported(node: RealNode, flag: str, value: str) -> None:
    result = node.swarmd("run", flag, value)
    assert ExitStatus.USAGE == result.returncode
    assert flag in result.stderr.splitlines()[-1]
    assert not node.state_dir.exists()
