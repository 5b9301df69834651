"""Convert a store to and from a sequence of swarmd.v1.BackupPart messages.

The first part describes the backup. The others contain the objects, including swarmd's own kinds.
Versions are preserved here, and adjusted on restore by `takeover`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

import swarmd
from swarmd.api import times
from swarmd.api.protos.backup_pb2 import BackupInfo, BackupObject, BackupPart, UploadChunk
from swarmd.errors import FailedPreconditionError
from swarmd.security.backup_format import corrupt_backup_error
from swarmd.store.backend import Row
from swarmd.store.backup_uploads import verify_uploads
from swarmd.store.store import Store
from swarmd.store.tables import ALL_KINDS
from swarmd.store.transaction import get_cluster

_PART_BYTES: Final = 256 << 10
_PART_OBJECTS: Final = 500  # takes one or two milliseconds to serialize


class BackupSnapshot(NamedTuple):
    """A consistent view of the store. Its objects never change, so they can be written later."""

    info: BackupInfo
    objects: dict[str, list[Any]]
    """Objects by kind."""
    unknown_rows: Sequence[Row] = ()
    """Unmodified rows of kinds that only a newer swarmd supports."""


def take_snapshot(store: Store, now: float) -> BackupSnapshot:
    """Snapshot the store. Raises FailedPreconditionError if it has no cluster."""
    tx = store.view()
    cluster = get_cluster(tx)
    if cluster is None:
        raise FailedPreconditionError("the cluster is not initialized: nothing to back up")
    objects = {kind.name: getattr(tx, kind.table).find() for kind in ALL_KINDS}
    unknown_rows = store.unknown_rows
    counts = {kind: len(items) for kind, items in objects.items()}
    counts |= Counter(row.kind for row in unknown_rows)
    info = BackupInfo(
        cluster_id=cluster.id,
        taken_at=times.timestamp(now),
        version=store.version,
        swarmd_version=swarmd.__version__,
        counts=counts,
    )
    return BackupSnapshot(info, objects, unknown_rows)


def iter_parts(snapshot: BackupSnapshot) -> Iterator[BackupPart]:
    """Serialize the snapshot lazily, a few hundred objects at a time."""
    part = BackupPart(info=snapshot.info)
    size = 0
    for obj in _serialize_objects(snapshot):
        if part.HasField("info") or size >= _PART_BYTES or len(part.objects) >= _PART_OBJECTS:
            yield part
            part, size = BackupPart(), 0
        size += len(obj.data)
        part.objects.append(obj)
    yield part


def _serialize_objects(snapshot: BackupSnapshot) -> Iterator[BackupObject]:
    for kind, items in snapshot.objects.items():
        for obj in items:
            version, data = obj.meta.version.index, obj.SerializeToString()
            yield BackupObject(kind=kind, id=obj.id, version=version, data=data)
    for row in snapshot.unknown_rows:
        yield BackupObject(kind=row.kind, id=row.id, version=row.version, data=row.data or b"")


class BackupContents(NamedTuple):
    """A decoded backup."""

    info: BackupInfo
    rows: list[Row]
    uploads: Iterable[UploadChunk] = ()
    """The rest of the file, which is read and verified during iteration."""


def unpack(encoded_parts: Iterable[bytes], location: str) -> BackupContents:
    """Decode a backup, including rows of kinds that only a newer swarmd supports.

    Raises CorruptStateError, naming `location`, if the backup is incomplete or invalid.
    """
    decoded = (_decode_part(data, location) for data in encoded_parts)
    parts: list[BackupPart] = []
    uploads: Iterable[UploadChunk] = ()
    for part in decoded:
        if part.HasField("upload"):
            uploads = verify_uploads((rest.upload for rest in chain([part], decoded)), location)
            break
        parts.append(part)
    if not parts or not parts[0].HasField("info"):
        raise corrupt_backup_error(location, "its header is missing")
    info, counts = parts[0].info, dict.fromkeys(parts[0].info.counts, 0)
    rows = []
    for obj in (obj for part in parts for obj in part.objects):
        counts[obj.kind] = counts.get(obj.kind, 0) + 1
        rows.append(Row(obj.kind, obj.id, obj.version, obj.data))
    if counts != dict(info.counts):
        raise corrupt_backup_error(location, "the object counts do not match its header")
    return BackupContents(info, rows, uploads)


def _decode_part(data: bytes, location: str) -> BackupPart:
    try:
        return BackupPart.FromString(data)
    except DecodeError as error:
        raise corrupt_backup_error(location, "a part of it cannot be decoded") from error
