"""Tests for the SQLite backend's permissions, durability and corruption handling."""

import asyncio
import random
import signal
import sqlite3
import stat
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.errors import CannotBootError, CorruptStateError, ResourceExhaustedError, SwarmError
from swarmd.store import SqliteBackend, Store, WriteTx, by
from swarmd.store.backend import Row
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers

TASKS = 60


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "swarm.db"


def create(task: api.Task) -> Callable[[WriteTx], api.Task]:
    return lambda tx: tx.tasks.create(task)


async def fill(path: Path, count: int = TASKS) -> api.StoreSnapshot:
    """Write `count` tasks in several commits, and close the store cleanly."""
    async with Store(SqliteBackend(path), FakeClock()) as store:
        for _ in range(count // 20):
            await store.batch([create(builders.task()) for _ in range(20)])
        return store_helpers.dump_store(store)


async def read(path: Path) -> api.StoreSnapshot:
    async with Store(SqliteBackend(path), FakeClock()) as store:
        return store_helpers.dump_store(store)


async def test_files_are_private(path: Path) -> None:
    async with Store(SqliteBackend(path), FakeClock()) as store:
        await store.update(create(builders.task()))
        files = list(path.parent.glob("swarm.db*"))
        assert {"swarm.db", "swarm.db-wal", "swarm.db-shm"} == {file.name for file in files}
        assert {0o600} == {stat.S_IMODE(file.stat().st_mode) for file in files}


async def test_commit_is_written_before_update_returns(path: Path) -> None:
    async with Store(SqliteBackend(path), FakeClock()) as store:
        task = await store.update(create(builders.task()))
        with sqlite3.connect(path) as connection:
            rows = connection.execute("SELECT kind, id, version, data FROM objects").fetchall()
        connection.close()
    assert [("task", task.id, 1, task.SerializeToString())] == rows


async def test_every_commit_is_synced(path: Path) -> None:
    backend = SqliteBackend(path)
    async with Store(backend, FakeClock()) as store:
        await store.update(create(builders.task()))
        assert backend._connection is not None
        pragmas = [
            backend._connection.execute(f"PRAGMA {name}").fetchone()[0]
            for name in ("journal_mode", "synchronous")
        ]
    assert ["wal", 2] == pragmas


async def assert_corrupt(path: Path) -> CorruptStateError:
    before = {file: file.read_bytes() for file in path.parent.glob("swarm.db") if file.is_file()}
    with pytest.raises(CorruptStateError, match="was not modified") as raised:
        await read(path)
    assert str(path) in str(raised.value)
    assert before == {file: file.read_bytes() for file in before}
    return raised.value


@pytest.mark.parametrize("size", [0, 1, 512, 4096, 8192, 20_000])
async def test_truncated_file_is_rejected_unmodified(path: Path, size: int) -> None:
    await fill(path)
    assert path.stat().st_size > size
    with path.open("r+b") as file:
        file.truncate(size)
    await assert_corrupt(path)


@pytest.mark.parametrize("content", [b"", b"\0" * 10_000, b"not a database" * 1000])
async def test_non_database_file_is_rejected_unmodified(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    await assert_corrupt(path)


async def test_foreign_database_is_rejected_unmodified(path: Path) -> None:
    with sqlite3.connect(path) as connection:
        connection.execute("CREATE TABLE objects (kind)")
    connection.close()
    assert "not a swarmd store" in str(await assert_corrupt(path))


async def test_wal_without_database_is_rejected(path: Path) -> None:
    await fill(path)
    path.with_name("swarm.db-wal").write_bytes(b"pages that were never checkpointed")
    path.unlink()
    assert "is missing" in str(await assert_corrupt(path))
    assert not path.exists()


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("UPDATE objects SET data = X'ffff' WHERE rowid = 7", "checksum"),
        ("UPDATE objects SET id = 'other' WHERE rowid = 7", "checksum"),
        ("UPDATE objects SET version = 0 WHERE rowid = 7", "checksum"),
        ("UPDATE objects SET data = 7 WHERE rowid = 7", "checksum"),
        ("UPDATE meta SET version = 2", "version"),
        ("DELETE FROM meta", "version"),
        ("DROP TABLE meta", "no such table"),
        ("DROP TABLE objects", "no such table"),
    ],
)
async def test_corrupt_row_is_rejected_unmodified(path: Path, statement: str, reason: str) -> None:
    await fill(path)
    with sqlite3.connect(path) as connection:
        connection.execute(statement)
    connection.close()
    assert reason in str(await assert_corrupt(path))


@pytest.mark.parametrize(
    ("row", "reason"),
    [
        (Row("task", "x", 1, b"\xff\xff"), "task x cannot be read"),
        (Row("task", "x", 1, api.Task(id="y").SerializeToString()), "has an invalid ID"),
        (Row("task", "x", 9, api.Task(id="x").SerializeToString()), "has an invalid version"),
    ],
)
async def test_invalid_object_is_rejected(path: Path, row: Row, reason: str) -> None:
    backend = SqliteBackend(path)
    await backend.load()
    await backend.commit(1, [row])
    await backend.close()
    assert reason in str(await assert_corrupt(path))


async def test_newer_schema_is_rejected(path: Path) -> None:
    await fill(path)
    with sqlite3.connect(path) as connection:
        connection.execute("PRAGMA user_version = 99")
    connection.close()
    with pytest.raises(CannotBootError, match="written by a newer swarmd"):
        await read(path)


@settings(
    max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture]
)
@given(seed=st.integers(0, 2**32 - 1))
def test_any_flipped_bit_is_detected_or_harmless(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    path = tmp_path / f"{seed}" / "swarm.db"
    path.parent.mkdir(exist_ok=True)
    path.unlink(missing_ok=True)
    expected = asyncio.run(fill(path))
    damaged = bytearray(path.read_bytes())
    damaged[rng.randrange(len(damaged))] ^= 1 << rng.randrange(8)
    path.write_bytes(damaged)
    try:
        assert expected == asyncio.run(read(path))
    except (CorruptStateError, CannotBootError):
        assert damaged == path.read_bytes()


async def test_unwritable_path_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    with pytest.raises(CannotBootError, match=r"cannot open the store .*/file/swarm\.db"):
        await read(file / "swarm.db")
    with pytest.raises(CannotBootError, match="No such file or directory"):
        await read(tmp_path / "nowhere" / "swarm.db")
    with pytest.raises(CannotBootError, match="check that swarmd has write access"):
        await read(tmp_path)


async def test_writes_fail_on_full_disk_and_then_recover(path: Path) -> None:
    backend = SqliteBackend(path)
    async with Store(backend, FakeClock()) as store:
        task = await store.update(create(builders.task()))
        assert backend._connection is not None
        (pages,) = backend._connection.execute("PRAGMA page_count").fetchone()
        backend._connection.execute(f"PRAGMA max_page_count = {pages}")
        large = builders.config(data=bytes(100_000))
        with pytest.raises(ResourceExhaustedError, match="disk is full") as raised:
            await store.update(lambda tx: tx.configs.create(large))
        assert str(path) in str(raised.value)
        assert [task] == store.view().tasks.find()
        assert 0 == len(store.view().configs)
        backend._connection.execute("PRAGMA max_page_count = 100000")
        await store.update(lambda tx: tx.configs.create(large))
        expected = store_helpers.dump_store(store)
    assert expected == await read(path)


async def test_closed_connection_is_reopened(path: Path) -> None:
    backend = SqliteBackend(path)
    async with Store(backend, FakeClock()) as store:
        assert backend._connection is not None
        await backend._run_in_thread(backend._connection.close)
        with pytest.raises(SwarmError, match="cannot write to"):
            await store.update(create(builders.task()))
        await store.update(create(builders.task()))
        assert 1 == len(store.view().tasks)


async def test_stale_temporary_file_is_replaced(path: Path) -> None:
    path.with_name("swarm.db.new").write_bytes(b"half")
    await fill(path)
    assert not path.with_name("swarm.db.new").exists()


async def test_concurrent_reader_does_not_block_writer(path: Path) -> None:
    async with Store(SqliteBackend(path), FakeClock()) as store:
        await store.update(create(builders.task()))
        reader = sqlite3.connect(path)
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM objects").fetchall()
        await store.update(create(builders.task()))
        reader.close()


WRITER = """
import asyncio, pathlib, sys
from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.store import SqliteBackend, Store

async def main():
    async with Store(SqliteBackend(pathlib.Path(sys.argv[1])), SystemClock()) as store:
        async def writer(name):
            for number in range(1_000_000):
                def pair(tx):
                    for half in "ab":
                        tx.tasks.create(api.Task(id=f"{name}-{number}-{half}", slot=number))
                await store.update(pair)
                print(f"{name}-{number}", flush=True)
        await asyncio.gather(*(writer(f"w{n}") for n in range(8)))

asyncio.run(main())
"""


@pytest.mark.parametrize("acknowledged", [1, 40, 700])
async def test_acknowledged_writes_survive_sigkill(path: Path, acknowledged: int) -> None:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", WRITER, str(path), stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    lines = [await process.stdout.readline() for _ in range(acknowledged)]
    process.send_signal(signal.SIGKILL)
    lines += [line async for line in process.stdout if line.endswith(b"\n")]
    await process.wait()
    async with Store(SqliteBackend(path), FakeClock()) as store:
        ids = {task.id for task in store.view().tasks.find()}
        pairs = {name.rsplit("-", 1)[0] for name in ids}
        assert {line.decode().strip() for line in lines} <= pairs
        assert {f"{pair}-{half}" for pair in pairs for half in "ab"} == ids
        assert len(pairs) == store.version
        assert 8 >= len(store.view().tasks.find(by.id_prefix("w0-0-"))) > 0
