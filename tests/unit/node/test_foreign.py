"""Detection of a SwarmKit manager's state directory."""

import pytest

from swarmd.errors import CannotBootError
from swarmd.node.foreign import refuse_raft_log
from swarmd.state.state_dir import StateDir


@pytest.fixture
def swarmkit_dir(tmp_path) -> StateDir:
    """Create a state directory with a SwarmKit Raft log."""
    (tmp_path / "raft" / "wal-v3-encrypted").mkdir(parents=True)
    return StateDir(tmp_path)


@pytest.mark.parametrize("role", ["manager", ""])
def test_manager_directory_is_rejected(swarmkit_dir, role):
    with pytest.raises(CannotBootError, match=r"raft is the store of a SwarmKit manager"):
        refuse_raft_log(swarmkit_dir, role)


def test_worker_directory_is_accepted(swarmkit_dir):
    refuse_raft_log(swarmkit_dir, "worker")


def test_renamed_log_of_a_demoted_manager_is_ignored(swarmkit_dir):
    (swarmkit_dir.root / "raft" / "wal-v3-encrypted").rename(
        swarmkit_dir.root / "raft" / "wal.123456"
    )
    refuse_raft_log(swarmkit_dir, "manager")


@pytest.mark.parametrize("store", ["store/swarm.db", "etcd/quorum.json"])
def test_raft_log_is_ignored_if_a_swarmd_store_exists(swarmkit_dir, store):
    (swarmkit_dir.root / store).parent.mkdir()
    (swarmkit_dir.root / store).touch()
    refuse_raft_log(swarmkit_dir, "manager")
