"""Tests for the preparation of --force-new-cluster."""

from pathlib import Path

import pytest

from swarmd.api.protos.raftlog_pb2 import LogOwner
from swarmd.errors import CannotBootError
from swarmd.state.quorum_file import FORCED, QuorumFile
from swarmd.state.state_dir import StateDir
from tests.unit.cli.migration.raft_files import LogWriter
from workers.etcd import wal_recovery
from workers.etcd.force_new_cluster import prepare_quorum

FILE = QuorumFile(node_id="a", members={"a": "10.0.0.1:4242", "b": "10.0.0.2:4242", "c": ""})


@pytest.fixture
def state_dir(tmp_path: Path) -> StateDir:
    state_dir = StateDir(tmp_path)
    (state_dir.etcd / "data/member/wal").mkdir(parents=True)
    FILE.save(state_dir.quorum)
    return state_dir


@pytest.fixture
def log(state_dir: StateDir) -> LogWriter:
    """Write a log with three entries, of which only the first is known to be committed."""
    log = LogWriter(
        state_dir.etcd / "data/member/wal", LogOwner(member=7, cluster=1).SerializeToString()
    )
    log.segment(0)
    log.snapshot(0, 0)
    for index in (1, 2, 3):
        log.entry(index, b"x" * 700)
    log.state(1)
    log.preallocate(8192)
    return log


def test_force_reports_lost_members_and_recovered_entries(state_dir: StateDir, log: LogWriter):
    quorum, facts = prepare_quorum(state_dir, force=True)
    assert (FORCED, ["a"]) == (quorum.start, list(quorum.members))
    assert quorum == QuorumFile.load(state_dir.quorum)
    assert {
        "forced": "new cluster without b at 10.0.0.2:4242, c at ?; kept 2 log entries not known"
        " to be committed, up to 3"
    } == facts
    assert [] == wal_recovery.read(log.directory).uncommitted


def test_force_is_applied_only_once(state_dir: StateDir, log: LogWriter):
    quorum, _ = prepare_quorum(state_dir, force=True)
    quorum.as_started().save(state_dir.quorum)
    contents = log.path.read_bytes()
    assert (quorum.as_started(), {}) == prepare_quorum(state_dir, force=True)
    assert contents == log.path.read_bytes()


def test_normal_start_does_not_modify_log(state_dir: StateDir, log: LogWriter):
    contents = log.path.read_bytes()
    assert (FILE, {}) == prepare_quorum(state_dir, force=False)
    assert contents == log.path.read_bytes()


def test_force_without_data_is_rejected(state_dir: StateDir):
    with pytest.raises(CannotBootError, match=r"no cluster data .* Use another surviving manager"):
        prepare_quorum(state_dir, force=True)
    assert FILE == QuorumFile.load(state_dir.quorum)


def test_corrupt_log_is_reported_and_not_modified(state_dir: StateDir, log: LogWriter):
    contents = bytearray(log.path.read_bytes())
    contents[log.ends[3] + 200] ^= 1
    log.path.write_bytes(contents)
    with pytest.raises(CannotBootError, match=f"{log.path}, at offset .* is damaged"):
        prepare_quorum(state_dir, force=True)
    assert (FILE, bytes(contents)) == (QuorumFile.load(state_dir.quorum), log.path.read_bytes())
