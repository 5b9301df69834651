"""Restore a cluster from a backup after losing all managers."""

from pathlib import Path

import pytest

from tests.support.consistency.quorum import Managers
from tests.support.nodes.cluster import RealNode

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


def test_follower_backup_restores_all_acknowledged_writes(three: Managers, tmp_path: Path) -> None:
    file, passphrase = tmp_path / "backup", tmp_path / "passphrase"
    passphrase.write_text("correct horse battery staple\n")
    follower = three.followers[0]
    old_managers = node_ids(follower, "manager")
    workers = node_ids(follower, "worker")
    services = {three.leader.create_service("sleep", "1", replicas=0) for _ in range(20)}
    result = follower.ctl("backup", "--passphrase-file", str(passphrase), str(file))
    assert 0 == result.returncode, result.stderr
    checked = follower.swarmd("store check")
    assert 0 == checked.returncode, checked.stdout + checked.stderr
    for node in three.nodes:
        node.kill_all()
    stopped = follower.swarmd("store check")
    assert 78 == stopped.returncode
    assert "is in etcd: more than half" in stopped.stderr

    with RealNode() as other:
        result = other.swarmd("restore", "--passphrase-file", str(passphrase), str(file))
        assert 0 == result.returncode, result.stderr
        other.run()
        restored_services = other.ctl("service", "ls", "-q").stdout.split()
        assert services | {three.service} == set(restored_services)
        (new_manager,) = node_ids(other, "manager")
        assert new_manager not in old_managers
        assert workers == node_ids(other, "worker")


def node_ids(node: RealNode, role: str) -> set[str]:
    return set(node.ctl("node", "ls", "-q", "--filter", f"role={role}").stdout.split())
