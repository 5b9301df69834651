"""Which state directories are another program's, and which only have something left of one."""

import pytest

from swarmd.errors import CannotBootError
from swarmd.node.foreign import refuse_raft_log
from swarmd.state.state_dir import StateDir


@pytest.fixture
def theirs(tmp_path) -> StateDir:
    """The directory of a manager of SwarmKit's own."""
    (tmp_path / "raft" / "wal-v3-encrypted").mkdir(parents=True)
    return StateDir(tmp_path)


@pytest.mark.parametrize("role", ["manager", ""])
def test_a_raft_log_is_told_to_be_what_it_is(theirs, role):
    with pytest.raises(CannotBootError, match=r"raft is the store of SwarmKit's own manager"):
        refuse_raft_log(theirs, role)


def test_a_worker_is_taken_over_as_it_is(theirs):
    refuse_raft_log(theirs, "worker")


def test_what_a_demoted_manager_moved_out_of_its_way_is_no_store(theirs):
    (theirs.root / "raft" / "wal-v3-encrypted").rename(theirs.root / "raft" / "wal.123456")
    refuse_raft_log(theirs, "manager")


@pytest.mark.parametrize("ours", ["store/swarm.db", "etcd/quorum.json"])
def test_what_is_left_of_a_raft_log_beside_our_own_store_is_no_matter(theirs, ours):
    (theirs.root / ours).parent.mkdir()
    (theirs.root / ours).touch()
    refuse_raft_log(theirs, "manager")
