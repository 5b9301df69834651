"""What a manager of several does about files of its own that are not as they were left."""

import os
import signal

import pytest

from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from tests.support.cluster import RealNode, wait
from tests.support.quorum import Managers

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def stop(node: RealNode) -> None:
    assert node.pid, "runs"
    os.kill(node.pid, signal.SIGTERM)
    wait(lambda: not node.report, "stopped")


def test_files_that_are_damaged_or_of_another_time_are_named_and_nothing_is_changed(
    three: Managers,
):
    node = three.followers[0]
    stop(node)
    members, key = node.state_dir / "etcd/quorum.json", StateDir(node.state_dir).node_key
    for path, spoil, why in (
        (members, lambda: members.write_bytes(members.read_bytes()[:40]), "which managers keep"),
        (key, lambda: data_key.replace_keys(key, [b"x" * 32]), "sealed under another data key"),
    ):
        sound = path.read_bytes()
        spoil()
        status, said = node.run_until_exit(120)
        assert 78 == status, said
        assert str(path) in said
        assert why in said
        path.write_bytes(sound)
    three.wait_healthy()
