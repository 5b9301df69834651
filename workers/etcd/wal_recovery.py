"""Commits the end of a member's log before it goes on alone.

A follower learns that an entry is committed a moment after it acknowledged it. If the other members
are lost before that, etcd with --force-new-cluster drops the entry, although a client may have its
answer. So all entries of the log are marked as committed first. Some were never acknowledged; their
clients were told that the write may have happened.

Two membership changes are made harmless on the way, as this member will be the only one: its own
removal becomes an empty entry, and a learner gets its vote.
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
_NEWEST: Final = (1 << 64) - 1


@dataclass(slots=True)
class RaftLog:
    """A member's log from about the last entry on that it knows to be committed."""

    end: wal.LogTail = field(default_factory=wal.LogTail)
    owner: int = 0
    state: LogHardState = field(default_factory=LogHardState)
    snapshot: int = 0
    entries: dict[int, raftpb.Entry] = field(default_factory=dict)
    """By index."""

    @property
    def last_index(self) -> int:
        """The index up to which it goes."""
        return max((self.state.commit, *self.entries))

    @property
    def uncommitted(self) -> list[raftpb.Entry]:
        """What it has, and does not know to be committed."""
        return [self.entries[one] for one in sorted(self.entries) if one > self.state.commit]


def read(directory: Path) -> RaftLog:
    """The log of a member that does not run; raises wal.DamagedLogError, or OSError."""
    newest = wal.find_segments(directory, _NEWEST)
    log = _parsed_log(newest)
    needed = wal.find_segments(directory, log.state.commit + 1)
    return log if len(needed) <= len(newest) else _parsed_log(needed)


def commit_all(log: RaftLog) -> None:
    """Mark every entry of the log as committed; doing it twice is harmless.

    Raises OSError.
    """
    wal.append(log.end, list(_closing(log)))


def _closing(log: RaftLog) -> Iterator[tuple[int, bytes]]:
    """The records that do it: entries again from the first that changes on, a vote, the state."""
    unheard = log.uncommitted
    if log.snapshot > log.state.commit:
        unheard = []  # they are from before what it was just being sent
    changed = [one.Index for one in unheard if _removes(one, log.owner)]
    for entry in unheard:
        if changed and entry.Index >= changed[0]:
            blank = raftpb.Entry(Type=raftpb.EntryNormal, Term=entry.Term, Index=entry.Index)
            kept = blank if entry.Index in changed else entry
            yield wal.ENTRY, kept.SerializeToString()
    index = (unheard[-1].Index if unheard else log.state.commit) + 1
    term = max([log.state.term, *(one.Term for one in unheard)])
    yield wal.ENTRY, _vote(log.owner, term, index).SerializeToString()
    vote = log.state.vote if term == log.state.term else 0
    state = LogHardState(term=term, vote=vote, commit=index)
    yield wal.STATE, state.SerializeToString()


def _vote(owner: int, term: int, index: int) -> raftpb.Entry:
    """The entry that makes a learner a voter; etcd passes it over where it is one."""
    context = json.dumps({"id": owner, "isPromote": True}).encode()
    change = raftpb.ConfChange(
        id=0, type=raftpb.ConfChangeAddNode, node_id=owner, context=context
    ).SerializeToString()
    return raftpb.Entry(Type=raftpb.EntryConfChange, Term=term, Index=index, Data=change)


def _removes(entry: raftpb.Entry, owner: int) -> bool:
    if entry.Type != raftpb.EntryConfChange:
        return False
    change = raftpb.ConfChange.FromString(entry.Data)
    return change.type == raftpb.ConfChangeRemoveNode and change.node_id == owner


def _parsed_log(paths: Sequence[Path]) -> RaftLog:
    log = RaftLog()
    for record in wal.read_records(paths, log.end):
        if record.type == wal.METADATA:
            log.owner = _parsed(LogOwner, record).member
        elif record.type == wal.STATE:
            log.state = _parsed(LogHardState, record)
        elif record.type == wal.SNAPSHOT:
            log.snapshot = max(log.snapshot, _parsed(LogSnapshot, record).index)
        elif record.type == wal.ENTRY:
            _take(log, _parsed(raftpb.Entry, record))
    return log


def _take(log: RaftLog, entry: raftpb.Entry) -> None:
    """A later entry of an index takes the place of that one and of all behind it."""
    for index in range(entry.Index, next(reversed(log.entries), 0) + 1):
        log.entries.pop(index, None)
    log.entries[entry.Index] = entry


def _parsed(kind: type[_M], record: wal.Record) -> _M:
    try:
        return kind.FromString(record.data)
    except DecodeError as error:
        raise wal.CorruptLogError(record.location, "a record cannot be read") from error
