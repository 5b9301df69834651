"""Tests for control socket error messages."""

import grp
import json
import os
import socket
from pathlib import Path

import pytest

from swarmd.errors import UnavailableError
from swarmd.rpc.control_socket import fetch_node_id
from swarmd.rpc.local_socket import describe_permission_error


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Return the path of a stale socket."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.bind(str(tmp_path / "s.sock"))
    return tmp_path / "s.sock"


def test_permission_error_names_owner(path: Path):
    path.chmod(0o600)
    assert f"{path} belongs to" in describe_permission_error(str(path))
    assert "usermod" not in describe_permission_error(str(path))


@pytest.mark.skipif(os.geteuid() != 0, reason="chown requires root")
def test_permission_error_suggests_joining_group(path: Path):
    group = grp.getgrgid(1).gr_name
    os.chown(path, 0, 1)
    path.chmod(0o660)
    assert f"sudo usermod -aG {group} " in describe_permission_error(str(path))


def test_error_on_worker_names_its_manager(path: Path):
    with pytest.raises(UnavailableError, match="is it running"):
        fetch_node_id(path)
    processes = [{"name": "agent", "facts": {"manager": "10.0.0.1:4242"}}]
    report = {"control_api": str(path), "role": "worker", "processes": processes}
    (path.parent / "state/run").mkdir(parents=True)
    (path.parent / "state/run/node.json").write_text(json.dumps(report))
    with pytest.raises(UnavailableError, match=r"worker: run swarmctl on .*10\.0\.0\.1:4242"):
        fetch_node_id(path)
