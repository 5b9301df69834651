"""A whole cluster as the parts of a backup, and back: swarmd.v1's BackupPart, in their order.

The first part says what it is, the others have the objects, of our own kinds too. Versions are kept
as they are; what a restored cluster does with them is takeover.py's.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

import swarmd
from swarmd.api import times
from swarmd.api.protos.backup_pb2 import BackupInfo, BackupObject, BackupPart
from swarmd.errors import FailedPreconditionError
from swarmd.security.backup_format import corrupt_backup_error
from swarmd.store.backend import Row
from swarmd.store.store import Store
from swarmd.store.tables import ALL_KINDS
from swarmd.store.transaction import get_cluster

_PART_BYTES: Final = 256 << 10
_PART_OBJECTS: Final = 500  # their messages are written within a millisecond or two


class BackupSnapshot(NamedTuple):
    """One view of a store; what it refers to never changes, so it can be written down later."""

    info: BackupInfo
    objects: dict[str, list[Any]]
    """By kind."""
    unknown_rows: Sequence[Row] = ()
    """Of kinds that only a newer swarmd knows, as they are kept."""


def take_snapshot(store: Store, now: float) -> BackupSnapshot:
    """Everything, as of now; raises FailedPreconditionError for a store without a cluster."""
    tx = store.view()
    cluster = get_cluster(tx)
    if cluster is None:
        raise FailedPreconditionError("there is no cluster here yet: nothing to back up")
    objects = {kind.name: getattr(tx, kind.table).find() for kind in ALL_KINDS}
    newer = store.unknown_rows
    counts = {kind: len(some) for kind, some in objects.items()}
    counts |= Counter(row.kind for row in newer)
    info = BackupInfo(
        cluster_id=cluster.id,
        taken_at=times.timestamp(now),
        version=store.version,
        swarmd_version=swarmd.__version__,
        counts=counts,
    )
    return BackupSnapshot(info, objects, newer)


def iter_parts(taken: BackupSnapshot) -> Iterator[BackupPart]:
    """All of it, a few hundred objects at a time; each takes a moment to make."""
    part = BackupPart(info=taken.info)
    size = 0
    for one in _objects(taken):
        if part.HasField("info") or size >= _PART_BYTES or len(part.objects) >= _PART_OBJECTS:
            yield part
            part, size = BackupPart(), 0
        size += len(one.data)
        part.objects.append(one)
    yield part


def _objects(taken: BackupSnapshot) -> Iterator[BackupObject]:
    for kind, some in taken.objects.items():
        for one in some:
            version, data = one.meta.version.index, one.SerializeToString()
            yield BackupObject(kind=kind, id=one.id, version=version, data=data)
    for row in taken.unknown_rows:
        yield BackupObject(kind=row.kind, id=row.id, version=row.version, data=row.data or b"")


class BackupContents(NamedTuple):
    """What a backup holds."""

    info: BackupInfo
    rows: list[Row]


def unpack(texts: Iterable[bytes], place: str) -> BackupContents:
    """What these parts hold; `place` is their file's name.

    Raises CorruptStateError where they are no whole backup. Kinds of object that only a newer
    swarmd knows are among the rows, as they are in its store.
    """
    found = [_part(text, place) for text in texts]
    if not found or not found[0].HasField("info"):
        raise corrupt_backup_error(place, "its header is missing")
    info, counts = found[0].info, dict.fromkeys(found[0].info.counts, 0)
    rows = []
    for one in (one for part in found for one in part.objects):
        counts[one.kind] = counts.get(one.kind, 0) + 1
        rows.append(Row(one.kind, one.id, one.version, one.data))
    if counts != dict(info.counts):
        raise corrupt_backup_error(place, "it has fewer or more objects than its header says")
    return BackupContents(info, rows)


def _part(text: bytes, place: str) -> BackupPart:
    try:
        return BackupPart.FromString(text)
    except DecodeError as error:
        raise corrupt_backup_error(place, "a part of it cannot be decoded") from error
