"""Tests for encryption and authentication of the SQLite store."""

import sqlite3
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import CorruptStateError, UnavailableError
from swarmd.security.encryption import RecordCipher
from swarmd.store import SqliteBackend, Store
from swarmd.store import sqlite as sqlite_module
from swarmd.store.backend import Row
from swarmd.store.sqlite_file import row_checksum
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers

KEY_PATH = Path("certificates/swarm-node.key")
CIPHER = RecordCipher(b"1" * 32, KEY_PATH)
OTHER = RecordCipher(b"2" * 32, KEY_PATH)
BOTH = RecordCipher(b"2" * 32, KEY_PATH, [b"1" * 32])
SECRET = b"the launch codes of all our missiles"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "swarm.db"


async def fill(path: Path, cipher: RecordCipher | None) -> api.StoreSnapshot:
    async with Store(SqliteBackend(path, cipher), FakeClock()) as store:
        await store.update(lambda tx: tx.secrets.create(builders.secret(data=SECRET)))
        for _ in range(20):
            await store.update(lambda tx: tx.tasks.create(builders.task()))
        return store_helpers.dump_store(store)


async def read(path: Path, cipher: RecordCipher | None) -> api.StoreSnapshot:
    async with Store(SqliteBackend(path, cipher), FakeClock()) as store:
        return store_helpers.dump_store(store)


def read_all_files(directory: Path) -> bytes:
    return b"".join(file.read_bytes() for file in directory.iterdir())


async def test_secret_is_never_on_disk_in_plaintext(path: Path):
    async with Store(SqliteBackend(path, CIPHER), FakeClock()) as store:
        await store.update(lambda tx: tx.secrets.create(builders.secret(data=SECRET)))
        assert SECRET not in read_all_files(path.parent)
    assert SECRET not in read_all_files(path.parent)


async def test_encrypted_store_survives_restart(path: Path):
    assert await fill(path, CIPHER) == await read(path, CIPHER)


async def test_plaintext_store_is_encrypted_on_load(path: Path):
    expected = await fill(path, None)
    assert SECRET in read_all_files(path.parent)
    assert expected == await read(path, CIPHER)
    assert SECRET not in read_all_files(path.parent)
    assert expected == await read(path, CIPHER)


@pytest.mark.parametrize("step", ["before", "after"])
async def test_interrupted_encryption_is_retried(
    path: Path, monkeypatch: pytest.MonkeyPatch, step: str
):
    expected = await fill(path, None)
    original = sqlite_module.write_database

    def interrupt(*arguments: object) -> None:
        if step == "after":
            original(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(sqlite_module, "write_database", interrupt)
    backend = SqliteBackend(path, CIPHER)
    with pytest.raises(KeyboardInterrupt):
        backend._load(must_write=True)
    monkeypatch.undo()
    assert expected == await read(path, CIPHER)


async def test_wrong_key_error_names_both_files(path: Path):
    await fill(path, CIPHER)
    before = path.read_bytes()
    with pytest.raises(CorruptStateError, match="another data key") as caught:
        await read(path, OTHER)
    assert str(path) in str(caught.value)
    assert str(KEY_PATH) in str(caught.value)
    assert before == path.read_bytes()


async def test_encrypted_store_requires_key(path: Path):
    await fill(path, CIPHER)
    with pytest.raises(CorruptStateError, match="it is encrypted, but no data key"):
        await read(path, None)


async def test_substituted_row_is_rejected(path: Path):
    """A checksum can be recomputed, so only authentication detects this."""
    await fill(path, CIPHER)
    with sqlite3.connect(path) as connection:
        rows = [
            Row(*row) for row in connection.execute("SELECT kind, id, version, data FROM objects")
        ]
        first, second = [row for row in rows if row.kind == "task"][:2]
        moved = first._replace(data=second.data)
        connection.execute(
            "UPDATE objects SET data = ?, checksum = ? WHERE id = ?",
            (moved.data, row_checksum(moved), moved.id),
        )
    connection.close()
    with pytest.raises(CorruptStateError, match=f"task {first.id}: it was tampered with"):
        await read(path, CIPHER)


async def test_plaintext_row_in_encrypted_store_is_rejected(path: Path):
    await fill(path, CIPHER)
    planted = Row("task", "planted", 1, api.Task(id="planted").SerializeToString())
    with sqlite3.connect(path) as connection:
        values = (*planted[:3], row_checksum(planted), planted.data)
        connection.execute("INSERT INTO objects VALUES (?, ?, ?, ?, ?)", values)
    connection.close()
    with pytest.raises(CorruptStateError, match="task planted: unknown encryption format"):
        await read(path, CIPHER)


async def test_store_with_old_key_is_reencrypted_on_load(path: Path):
    expected = await fill(path, CIPHER)
    assert expected == await read(path, BOTH)
    assert expected == await read(path, OTHER)


async def test_open_store_can_be_reencrypted(path: Path):
    backend = SqliteBackend(path, CIPHER)
    async with Store(backend, FakeClock()) as store:
        await store.update(lambda tx: tx.tasks.create(builders.task()))
        await backend.reencrypt(BOTH)
        await store.update(lambda tx: tx.tasks.create(builders.task()))
        expected = store_helpers.dump_store(store)
    assert expected == await read(path, OTHER)


async def test_failed_reencryption_keeps_old_key(path: Path, monkeypatch: pytest.MonkeyPatch):
    backend = SqliteBackend(path, CIPHER)

    def fail(*_: object) -> None:
        raise UnavailableError("the disk is on fire")

    async with Store(backend, FakeClock()) as store:
        await store.update(lambda tx: tx.tasks.create(builders.task()))
        monkeypatch.setattr(sqlite_module, "write_database", fail)
        with pytest.raises(UnavailableError):
            await backend.reencrypt(BOTH)
        await store.update(lambda tx: tx.tasks.create(builders.task()))
        expected = store_helpers.dump_store(store)
    assert expected == await read(path, CIPHER)
