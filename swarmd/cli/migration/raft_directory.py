"""Rebuild a SwarmKit manager's store from its latest Raft snapshot and the log after it.

    raft/snap-v3-encrypted/<term>-<index>.snap
        A SnapshotFile containing a raftpb.Snapshot, whose data is an encrypted SwarmKit Snapshot.
    raft/wal-v3-encrypted/
        The write-ahead log. Each entry is an encrypted InternalRaftRequest, a list of changes.

All entries are applied, including those that this member did not know to be committed. The imported
cluster has only one manager, and it must not lose an acknowledged write.
"""

import fcntl
import os
import struct
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeVar

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.api.protos import raftpb_pb2 as raftpb
from swarmd.api.protos.raftlog_pb2 import SnapshotFile
from swarmd.cli.migration.encrypted_records import RecordDecryptor
from swarmd.cli.migration.raft_log import Position, corrupt_source_error, read_log
from swarmd.cli.migration.source_cluster import ImportNote
from swarmd.errors import CorruptStateError, FailedPreconditionError
from swarmd.security.encryption import DecryptionError
from swarmd.store.etcd import crc32c
from swarmd.store.tables import KINDS

_WAL_DIR: Final = "wal-v3-encrypted"
_SNAPSHOT_DIR: Final = "snap-v3-encrypted"
_TABLES: Final = {kind.name: kind.table for kind in KINDS}
_Action: Final = api.StoreActionKind
_M = TypeVar("_M", api.Snapshot, api.RaftMember, api.InternalRaftRequest, raftpb.ConfChange)
# struct flock: type, whence, start, length, pid
_FLOCK: Final = "hhqqi4x"


@dataclass(slots=True)
class RaftStore:
    """All objects as of one log index."""

    index: int = 0
    tables: dict[str, dict[str, Any]] = field(default_factory=lambda: {k.table: {} for k in KINDS})
    addresses: dict[str, str] = field(default_factory=dict)
    """The address of each manager, by node ID."""
    notes: list[ImportNote] = field(default_factory=list)

    def snapshot(self) -> api.StoreSnapshot:
        return api.StoreSnapshot(
            **{name: list(table.values()) for name, table in self.tables.items()}
        )


def read_raft_directory(
    raft: Path, decryptor: RecordDecryptor, key_path: Path, *, preview: bool = False
) -> RaftStore:
    """Read the store. `key_path` names the file with the data keys, for error messages.

    Raises FailedPreconditionError if the directory is in use, except for a `preview`, or has an
    unsupported layout, CorruptStateError if it is corrupt, or OSError.
    """
    if not (raft / _WAL_DIR).is_dir():
        raise FailedPreconditionError(f"{raft / _WAL_DIR} does not exist: not a manager's store")
    if not preview:
        check_not_in_use(raft / _WAL_DIR)
    raft_store = RaftStore()
    start = _load_snapshot(raft / _SNAPSHOT_DIR, raft_store, decryptor, key_path)
    log = read_log(raft / _WAL_DIR, start)
    _record_member(raft_store, log.metadata, str(raft / _WAL_DIR))
    for entry in log.entries:
        location = f"{raft / _WAL_DIR}, entry {entry.Index},"
        data = _decrypt(entry.Data, decryptor, location, key_path)
        if entry.Type == raftpb.EntryNormal:
            _apply(raft_store, data, location)
        else:
            _record_member(raft_store, _decode(raftpb.ConfChange, data, location).context, location)
        raft_store.index = entry.Index
    if log.torn_write:
        reason = "is incomplete, probably after a crash: it was never acknowledged and is ignored"
        raft_store.notes.append(ImportNote(log.torn_write, f"the last record {reason}"))
    return raft_store


def check_not_in_use(log: Path) -> None:
    """Raise FailedPreconditionError if a manager has the log locked. This takes no lock."""
    for path in sorted(log.glob("*.wal")):
        with path.open("rb") as file:
            query = struct.pack(_FLOCK, fcntl.F_RDLCK, os.SEEK_SET, 0, 0, 0)
            lock = fcntl.fcntl(file, fcntl.F_OFD_GETLK, query)
        if struct.unpack(_FLOCK, lock)[0] != fcntl.F_UNLCK:
            raise FailedPreconditionError(
                f"{path} is in use: the manager is still running. Stop it first (systemctl stop"
                " docker.service docker.socket), or use --from-socket with its control socket"
            )


def _load_snapshot(
    directory: Path, raft_store: RaftStore, decryptor: RecordDecryptor, key_path: Path
) -> Position:
    """Load the latest valid snapshot, as etcd does, and return its log position.

    If there is none, return the start of the log.
    """
    for path in sorted(directory.glob("*.snap"), reverse=True):
        try:
            snapshot = _read_snapshot_file(path)
        except CorruptStateError as error:
            raft_store.notes.append(ImportNote(str(path), f"ignored; using older data: {error}"))
            continue
        plaintext = _decrypt(snapshot.data, decryptor, str(path), key_path)
        store = _decode(api.Snapshot, plaintext, str(path))
        if store.version != api.Snapshot.Version.V0:
            raise corrupt_source_error(str(path), f"unknown snapshot version {store.version}")
        for name, table in raft_store.tables.items():
            table |= {obj.id: obj for obj in getattr(store.store, name)}
        raft_store.addresses |= {peer.node_id: peer.addr for peer in store.membership.members}
        raft_store.index = snapshot.metadata.index
        return Position(snapshot.metadata.index, snapshot.metadata.term)
    return Position(0, 0)


def _read_snapshot_file(path: Path) -> raftpb.Snapshot:
    try:
        file = SnapshotFile.FromString(path.read_bytes())
        if not file.data or crc32c.update(0, file.data) != file.crc:
            raise corrupt_source_error(str(path), "checksum mismatch")
        return raftpb.Snapshot.FromString(file.data)
    except DecodeError as error:
        raise corrupt_source_error(str(path), "cannot decode the snapshot") from error


def _decrypt(ciphertext: bytes, decryptor: RecordDecryptor, location: str, key_path: Path) -> bytes:
    try:
        return decryptor.decrypt(ciphertext)
    except DecryptionError as error:
        if not error.wrong_key:
            raise corrupt_source_error(location, str(error)) from error
        raise CorruptStateError(
            f"{location} cannot be decrypted with the data key in {key_path}: the files come from"
            " different managers or backups, or were modified. Take both from the same copy"
        ) from error


def _decode(kind: type[_M], data: bytes, location: str) -> _M:
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise corrupt_source_error(location, "cannot decode the decrypted data") from error


def _record_member(raft_store: RaftStore, data: bytes, location: str) -> None:
    """Record a manager's address from the entry that added it. Removals have no address."""
    member = _decode(api.RaftMember, data, location)
    if member.addr:
        raft_store.addresses[member.node_id] = member.addr


def _apply(raft_store: RaftStore, data: bytes, location: str) -> None:
    request = _decode(api.InternalRaftRequest, data, location)
    for action in request.action:
        kind = action.WhichOneof("target")
        if kind is None:
            message = "skipped a change to an object of an unknown kind"
            raft_store.notes.append(ImportNote(location, message))
            continue
        obj, table = getattr(action, kind), raft_store.tables[_TABLES[kind]]
        if action.action == _Action.STORE_ACTION_REMOVE:
            table.pop(obj.id, None)
        else:
            table[obj.id] = obj
