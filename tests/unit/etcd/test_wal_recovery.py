"""Tests for committing the tail of a Raft log, including crash safety."""

import errno
import fcntl
import os
import struct
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmd.api.protos import raftpb_pb2 as raftpb
from swarmd.api.protos.raftlog_pb2 import LogOwner
from swarmd.store.etcd import wal
from tests.unit.cli.migration.raft_files import ENTRY, LogWriter
from workers.etcd import wal_recovery

OWNER = 7


@pytest.fixture
def log(tmp_path: Path) -> LogWriter:
    """Write entries 1 to 4 to a preallocated log, with the first two committed."""
    writer = LogWriter(tmp_path, LogOwner(member=OWNER, cluster=1).SerializeToString())
    writer.segment(0)
    writer.snapshot(0, 0)
    for index in (1, 2, 3, 4):
        writer.entry(index, b"x" * 700)
    writer.state(2)
    writer.preallocate(16384)
    return writer


def removal(index: int, member: int) -> bytes:
    change = raftpb.ConfChange(type=raftpb.ConfChangeRemoveNode, node_id=member)
    entry = raftpb.Entry(
        Type=raftpb.EntryConfChange, Term=2, Index=index, Data=change.SerializeToString()
    )
    return entry.SerializeToString()


def commit_and_read(log: LogWriter) -> wal_recovery.RaftLog:
    wal_recovery.commit_all(wal_recovery.read(log.directory))
    return wal_recovery.read(log.directory)


def test_uncommitted_entries_are_committed_and_member_is_promoted(log):
    before = wal_recovery.read(log.directory)
    assert [3, 4] == [entry.Index for entry in before.uncommitted]
    after = commit_and_read(log)
    assert (5, []) == (after.state.commit, after.uncommitted)
    assert [b"x" * 700] * 4 == [after.entries[index].Data for index in (1, 2, 3, 4)]
    promotion = raftpb.ConfChange.FromString(after.entries[5].Data)
    assert (raftpb.ConfChangeAddNode, OWNER) == (promotion.type, promotion.node_id)
    assert log.path.stat().st_size == 16384


def test_repeated_recovery_keeps_all_entries(log):
    commit_and_read(log)
    again = commit_and_read(log)
    assert (6, [1, 2, 3, 4, 5, 6]) == (again.state.commit, list(again.entries))


def test_own_removal_is_replaced_by_empty_entry(log):
    log.preallocate(log.ends[-1])
    log.record(ENTRY, removal(5, OWNER))
    log.record(ENTRY, removal(6, OWNER + 1))
    log.entry(7, b"after")
    after = commit_and_read(log)
    kinds = [after.entries[index].Type for index in (5, 6, 7)]
    assert [raftpb.EntryNormal, raftpb.EntryConfChange, raftpb.EntryNormal] == kinds
    assert (b"", b"after") == (after.entries[5].Data, after.entries[7].Data)
    assert 8 == after.state.commit


def test_torn_record_is_erased(log):
    log.preallocate(log.ends[-1])
    intact = log.path.read_bytes()
    torn = wal.encode_frame(wal.LogRecord(type=ENTRY, crc=1, data=b"y" * 3000))
    log.path.write_bytes(intact + torn[:600] + bytes(1024) + torn[1624:] + bytes(4096))
    assert wal_recovery.read(log.directory).end.torn_write
    after = commit_and_read(log)
    assert (5, "") == (after.state.commit, after.end.torn_write)
    rest = log.path.read_bytes()[after.end.offset :]
    assert bytes(len(rest)) == rest


def test_failed_write_leaves_log_unchanged(log, monkeypatch):
    raft_log, before = wal_recovery.read(log.directory), log.path.read_bytes()
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "the disk is gone")))
    with pytest.raises(OSError, match="the disk is gone"):
        wal_recovery.commit_all(raft_log)
    assert before == log.path.read_bytes()


def test_uncommitted_entries_can_span_segments(log):
    log.preallocate(log.ends[-1])
    log.segment(5)
    log.state(2)
    log.entry(5)
    assert [3, 4, 5] == [entry.Index for entry in wal_recovery.read(log.directory).uncommitted]
    assert 6 == commit_and_read(log).state.commit


def test_entries_overwritten_by_new_leader_are_ignored(log):
    log.preallocate(log.ends[-1])
    log.entry(3, b"another", term=3)
    assert [(3, 3)] == [
        (entry.Index, entry.Term) for entry in wal_recovery.read(log.directory).uncommitted
    ]
    after = commit_and_read(log)
    assert (4, 3) == (after.state.commit, after.state.term)


def test_entries_before_incoming_snapshot_are_ignored(log):
    log.preallocate(log.ends[-1])
    log.snapshot(90, 2)
    assert 3 == commit_and_read(log).state.commit


def test_log_locked_by_etcd_is_not_modified(log):
    raft_log, before = wal_recovery.read(log.directory), log.path.read_bytes()
    with log.path.open("r+b") as file:
        lock = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, lock)
        with pytest.raises(BlockingIOError):
            wal_recovery.commit_all(raft_log)
    assert before == log.path.read_bytes()


def test_corruption_error_includes_offset(log):
    contents = bytearray(log.path.read_bytes())
    contents[log.ends[3] + 200] ^= 1
    log.path.write_bytes(contents)
    with pytest.raises(wal.CorruptLogError, match=f"at offset {log.ends[3]}, is damaged"):
        wal_recovery.read(log.directory)
