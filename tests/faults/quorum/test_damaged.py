"""A manager in a quorum rejects damaged state files."""

import os
import signal

import pytest

from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from tests.support.cluster import RealNode, wait
from tests.support.quorum import Managers

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def stop(node: RealNode) -> None:
    assert node.pid, "the node is not running"
    os.kill(node.pid, signal.SIGTERM)
    wait(lambda: not node.report, "stopped")


def test_damaged_or_mismatched_files_are_reported(
    three: Managers,
):
    node = three.followers[0]
    stop(node)
    members, key = node.state_dir / "etcd/quorum.json", StateDir(node.state_dir).node_key
    for path, corrupt, expected in (
        (
            members,
            lambda: members.write_bytes(members.read_bytes()[:40]),
            "not a valid list of managers",
        ),
        (key, lambda: data_key.replace_keys(key, [b"x" * 32]), "encrypted with another data key"),
    ):
        original = path.read_bytes()
        corrupt()
        status, message = node.run_until_exit(120)
        assert 78 == status, message
        assert str(path) in message
        assert expected in message
        path.write_bytes(original)
    three.wait_healthy()
