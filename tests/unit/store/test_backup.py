"""Tests for converting a store to and from backup parts."""

import pytest

from swarmd import api
from swarmd.api.protos.backup_pb2 import BackupInfo, BackupPart
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.errors import CorruptStateError, FailedPreconditionError
from swarmd.store import MemoryBackend, Snapshot, Store, backup
from swarmd.store.backup import BackupContents
from swarmd.store.consistency import decode_objects
from tests.fakes.clock import FakeClock
from tests.support.objects import builders

NOW = 1_800_000_000.0


def serialize(snapshot: backup.BackupSnapshot) -> list[bytes]:
    return [part.SerializeToString() for part in backup.iter_parts(snapshot)]


def round_trip(snapshot: backup.BackupSnapshot) -> BackupContents:
    return backup.unpack(serialize(snapshot), "the file")


async def populate(store: Store, tasks: int = 3) -> None:
    await store.update(lambda tx: tx.clusters.create(builders.cluster()))
    service = await store.update(lambda tx: tx.services.create(builders.service()))
    await store.update(lambda tx: tx.secrets.create(builders.secret(data=b"hidden")))
    await store.update(lambda tx: tx.breakers.create(Breaker(id=service.id)))
    new_tasks = [builders.task(service) for _ in range(tasks)]
    await store.batch([lambda tx, task=task: tx.tasks.create(task) for task in new_tasks])


async def test_backup_contains_all_rows() -> None:
    backend = MemoryBackend()
    async with Store(backend, FakeClock()) as store:
        await populate(store, tasks=1_200)
        snapshot = backup.take_snapshot(store, NOW)
    info, rows, _ = round_trip(snapshot)
    stored = await backend.load()
    assert Snapshot(stored.version, sorted(stored.rows)) == Snapshot(info.version, sorted(rows))
    assert (1, 1, 1_200) == tuple(info.counts[kind] for kind in ("cluster", "breaker", "task"))
    assert len(serialize(snapshot)) > 2


async def test_later_changes_are_excluded() -> None:
    async with Store(MemoryBackend(), FakeClock()) as store:
        await populate(store)
        before = round_trip(backup.take_snapshot(store, NOW))
        snapshot = backup.take_snapshot(store, NOW)
        for task in store.view().tasks.find():
            await store.update(lambda tx, task=task: tx.tasks.delete(task.id))
        await store.update(lambda tx: tx.services.create(builders.service()))
    assert before == round_trip(snapshot)


async def test_backup_requires_cluster() -> None:
    async with Store(MemoryBackend(), FakeClock()) as store:
        with pytest.raises(FailedPreconditionError, match="nothing to back up"):
            backup.take_snapshot(store, NOW)


def encode_part(**fields) -> bytes:
    return BackupPart(**fields).SerializeToString()


@pytest.mark.parametrize(
    ("parts", "reason"),
    [
        ([], "its header is missing"),
        ([encode_part()], "its header is missing"),
        ([b"\xff\xff"], "a part of it cannot be decoded"),
        (
            [encode_part(info=BackupInfo(counts={"task": 2}))],
            "object counts do not match its header",
        ),
    ],
)
def test_incomplete_backup_is_rejected(parts: list[bytes], reason: str) -> None:
    with pytest.raises(CorruptStateError, match=reason):
        backup.unpack(parts, "the file")


def test_large_objects_are_sent_in_separate_parts() -> None:
    big = [builders.config(data=bytes(500_000)) for _ in range(9)]
    parts = list(backup.iter_parts(backup.BackupSnapshot(BackupInfo(), {"config": big})))
    assert 1 + 9 == len(parts)
    assert max(part.ByteSize() for part in parts) < 1 << 20


def test_every_api_kind_is_backed_up() -> None:
    kinds = {field.message_type.name for field in api.StoreSnapshot.DESCRIPTOR.fields}
    assert kinds <= {kind.message.DESCRIPTOR.name for kind in backup.ALL_KINDS}


async def test_backup_contains_pins() -> None:
    async with Store(MemoryBackend(), FakeClock()) as store:
        await populate(store)
        pin = await store.update(lambda tx: tx.pins.create(Pin(id="db-1", node_id="a")))
        info, rows, _ = round_trip(backup.take_snapshot(store, NOW))
    assert info.counts["pin"] == 1
    assert decode_objects(Snapshot(info.version, rows), "the file")["pin"] == {"db-1": pin}
