"""All managers of a cluster are lost; one goes on with what another had backed up."""

from pathlib import Path

import pytest

from tests.support.cluster import RealNode
from tests.support.quorum import Managers

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


def test_what_a_follower_backs_up_has_all_that_was_acknowledged_and_one_manager_goes_on(
    three: Managers, tmp_path: Path
) -> None:
    file, passphrase = tmp_path / "backup", tmp_path / "passphrase"
    passphrase.write_text("correct horse battery staple\n")
    follower = three.followers[0]
    were = nodes_of(follower, "manager")
    workers = nodes_of(follower, "worker")
    services = {three.leader.create_service("sleep", "1", replicas=0) for _ in range(20)}
    done = follower.ctl("backup", "--passphrase-file", str(passphrase), str(file))
    assert 0 == done.returncode, done.stderr
    checked = follower.swarmd("store check")
    assert 0 == checked.returncode, checked.stdout + checked.stderr
    for node in three.nodes:
        node.kill_all()
    stopped = follower.swarmd("store check")
    assert 78 == stopped.returncode
    assert "keeps the store in etcd with other managers: more than half" in stopped.stderr

    with RealNode() as other:
        done = other.swarmd("restore", "--passphrase-file", str(passphrase), str(file))
        assert 0 == done.returncode, done.stderr
        other.run()
        shown = other.ctl("service", "ls", "-q").stdout.split()
        assert services | {three.service} == set(shown)
        (alone,) = nodes_of(other, "manager")
        assert alone not in were
        assert workers == nodes_of(other, "worker")


def nodes_of(node: RealNode, role: str) -> set[str]:
    return set(node.ctl("node", "ls", "-q", "--filter", f"role={role}").stdout.split())
