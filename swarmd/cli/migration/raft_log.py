"""Read the Raft entries that follow a snapshot from an etcd write-ahead log."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from google.protobuf.message import DecodeError

from swarmd.api.protos.raftlog_pb2 import LogHardState, LogSnapshot
from swarmd.api.protos.raftpb_pb2 import Entry
from swarmd.errors import CorruptStateError
from swarmd.store.etcd import wal

_M = TypeVar("_M", Entry, LogHardState, LogSnapshot)


@dataclass(slots=True)
class RaftLog:
    """The log after a snapshot.

    If the last record is incomplete, `torn_write` describes its location and size.
    """

    metadata: bytes = b""
    """Application-defined data that identifies the log's owner."""
    entries: list[Entry] = field(default_factory=list)
    torn_write: str = ""


@dataclass(frozen=True, slots=True)
class Position:
    """The log position of a snapshot. (0, 0) is the start of the log."""

    index: int
    term: int


def read_log(directory: Path, start: Position) -> RaftLog:
    """Read the log after `start`, or raise CorruptStateError with the file and offset."""
    try:
        return _read(directory, start)
    except wal.CorruptLogError as error:
        raise corrupt_source_error(error.location, error.reason) from error


def _read(directory: Path, start: Position) -> RaftLog:
    log, tail = RaftLog(), wal.LogTail()
    snapshot_seen = False
    for record in wal.read_records(wal.find_segments(directory, start.index), tail):
        if record.type == wal.ENTRY:
            _append(log, _decode(Entry, record), start.index, record.location)
        elif record.type == wal.STATE:
            _decode(LogHardState, record)  # only to detect damage
        elif record.type == wal.SNAPSHOT:
            snapshot = _decode(LogSnapshot, record)
            if snapshot.index == start.index:
                snapshot_seen = True
                if snapshot.term != start.term:
                    raise corrupt_source_error(record.location, "snapshot term mismatch")
        elif record.type == wal.METADATA:
            log.metadata = record.data
        else:
            raise corrupt_source_error(record.location, f"unknown record type {record.type}")
    log.torn_write = tail.torn_write
    if not snapshot_seen:
        raise corrupt_source_error(
            str(directory), f"the log has no record of the snapshot at index {start.index}"
        )
    return log


def corrupt_source_error(location: str, reason: str) -> CorruptStateError:
    """Build the error for a corrupt import source, with recovery advice."""
    return CorruptStateError(
        f"{location} is damaged: {reason}. Nothing was imported or changed: use the directory of"
        " another manager in the swarm, or a backup of this one"
    )


def _append(log: RaftLog, entry: Entry, start: int, location: str) -> None:
    """Append an entry, replacing any existing entries from its index onward."""
    if entry.Index <= start:
        return
    offset = entry.Index - start - 1
    if offset > len(log.entries):
        raise corrupt_source_error(location, f"entries are missing before index {entry.Index}")
    del log.entries[offset:]
    log.entries.append(entry)


def _decode(kind: type[_M], record: wal.Record) -> _M:
    try:
        return kind.FromString(record.data)
    except DecodeError as error:
        raise corrupt_source_error(record.location, "cannot decode a record") from error
