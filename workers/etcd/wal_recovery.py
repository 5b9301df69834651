"""Recovery of uncommitted Raft log entries before --force-new-cluster.

A follower learns that an entry is committed shortly after acknowledging it. If the other members
are lost in between, etcd's --force-new-cluster drops the entry even though a client may have seen
the write succeed. All entries are therefore marked as committed first. This is safe for
unacknowledged writes too, because their outcome was reported as unknown.

Since this member will be the only one, an entry that removes it is replaced by an empty entry, and
it is promoted if it is a learner.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypeVar

from google.protobuf.message import DecodeError

from swarmd.api.protos import raftpb_pb2 as raftpb
from swarmd.api.protos.raftlog_pb2 import LogHardState, LogOwner, LogSnapshot
from swarmd.store.etcd import wal

_M = TypeVar("_M", raftpb.Entry, raftpb.ConfChange, LogHardState, LogOwner, LogSnapshot)
_MAX_INDEX: Final = (1 << 64) - 1


@dataclass(slots=True)
class RaftLog:
    """The tail of a member's log, starting at or before the last committed entry."""

    end: wal.LogTail = field(default_factory=wal.LogTail)
    owner: int = 0
    state: LogHardState = field(default_factory=LogHardState)
    snapshot: int = 0
    entries: dict[int, raftpb.Entry] = field(default_factory=dict)
    """The entries by index."""

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return max((self.state.commit, *self.entries))

    @property
    def uncommitted(self) -> list[raftpb.Entry]:
        """The entries that are not known to be committed."""
        return [self.entries[index] for index in sorted(self.entries) if index > self.state.commit]


def read(directory: Path) -> RaftLog:
    """Read the log of a stopped member. Raises wal.CorruptLogError or OSError."""
    newest = wal.find_segments(directory, _MAX_INDEX)
    log = _parse_segments(newest)
    needed = wal.find_segments(directory, log.state.commit + 1)
    return log if len(needed) <= len(newest) else _parse_segments(needed)


def commit_all(log: RaftLog) -> None:
    """Mark every entry as committed. This is idempotent. Raises OSError."""
    wal.append(log.end, list(_build_commit_records(log)))


def _build_commit_records(log: RaftLog) -> Iterator[tuple[int, bytes]]:
    """Yield the WAL records to append: rewritten entries, a promotion and the hard state."""
    uncommitted = log.uncommitted
    if log.snapshot > log.state.commit:
        uncommitted = []  # these entries predate a snapshot that was being received
    removals = [entry.Index for entry in uncommitted if _is_removal(entry, log.owner)]
    for entry in uncommitted:
        if removals and entry.Index >= removals[0]:
            blank = raftpb.Entry(Type=raftpb.EntryNormal, Term=entry.Term, Index=entry.Index)
            replacement = blank if entry.Index in removals else entry
            yield wal.ENTRY, replacement.SerializeToString()
    index = (uncommitted[-1].Index if uncommitted else log.state.commit) + 1
    term = max([log.state.term, *(entry.Term for entry in uncommitted)])
    yield wal.ENTRY, _build_promotion(log.owner, term, index).SerializeToString()
    vote = log.state.vote if term == log.state.term else 0
    state = LogHardState(term=term, vote=vote, commit=index)
    yield wal.STATE, state.SerializeToString()


def _build_promotion(owner: int, term: int, index: int) -> raftpb.Entry:
    """Build an entry that promotes a learner. etcd ignores it for a voter."""
    context = json.dumps({"id": owner, "isPromote": True}).encode()
    change = raftpb.ConfChange(
        id=0, type=raftpb.ConfChangeAddNode, node_id=owner, context=context
    ).SerializeToString()
    return raftpb.Entry(Type=raftpb.EntryConfChange, Term=term, Index=index, Data=change)


def _is_removal(entry: raftpb.Entry, owner: int) -> bool:
    if entry.Type != raftpb.EntryConfChange:
        return False
    change = raftpb.ConfChange.FromString(entry.Data)
    return change.type == raftpb.ConfChangeRemoveNode and change.node_id == owner


def _parse_segments(paths: Sequence[Path]) -> RaftLog:
    log = RaftLog()
    for record in wal.read_records(paths, log.end):
        if record.type == wal.METADATA:
            log.owner = _parse_record(LogOwner, record).member
        elif record.type == wal.STATE:
            log.state = _parse_record(LogHardState, record)
        elif record.type == wal.SNAPSHOT:
            log.snapshot = max(log.snapshot, _parse_record(LogSnapshot, record).index)
        elif record.type == wal.ENTRY:
            _append_entry(log, _parse_record(raftpb.Entry, record))
    return log


def _append_entry(log: RaftLog, entry: raftpb.Entry) -> None:
    """Append an entry, replacing all entries at or after its index."""
    for index in range(entry.Index, next(reversed(log.entries), 0) + 1):
        log.entries.pop(index, None)
    log.entries[entry.Index] = entry


def _parse_record(kind: type[_M], record: wal.Record) -> _M:
    try:
        return kind.FromString(record.data)
    except DecodeError as error:
        raise wal.CorruptLogError(record.location, "cannot decode record") from error
