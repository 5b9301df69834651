"""Tests for the durability of the task database and its handling of corrupt files."""

import asyncio
import os
import random
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import CannotBootError
from tests.fakes.clock import FakeClock
from tests.support import builders
from workers.agent.tasks import task_file
from workers.agent.tasks.task_db import TaskDb

State = api.TaskState


@asynccontextmanager
async def open_db(path: Path) -> AsyncIterator[TaskDb]:
    async with TaskDb(path, FakeClock(), random.Random(0)) as db:
        writer = asyncio.create_task(db.run())
        try:
            yield db
        finally:
            writer.cancel()
            await asyncio.wait([writer])


async def read_records(path: Path) -> dict[str, task_file.Record]:
    async with TaskDb(path, FakeClock(), random.Random(0)) as db:
        return {record.task.id: record for record in db.records}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "worker" / "tasks.db"


async def fill(path: Path, count: int = 50) -> None:
    async with open_db(path) as db:
        for _ in range(count):
            db.put(builders.task())


async def test_task_is_loaded_with_its_latest_status(path) -> None:
    task = builders.task(state=State.ASSIGNED)
    async with open_db(path) as db:
        db.put(task)
        db.put_status(task.id, task.status)
        db.put_status(task.id, api.TaskStatus(state=State.RUNNING, message="started"))
        await db.flush()
    stored = (await read_records(path))[task.id]
    task.status.CopyFrom(api.TaskStatus(state=State.RUNNING, message="started"))
    assert (task, True) == (stored.task, stored.assigned)


async def test_task_update_preserves_the_status(path) -> None:
    task = builders.task()
    async with open_db(path) as db:
        db.put(task)
        db.put_status(task.id, api.TaskStatus(state=State.RUNNING))
        await db.flush()
        db.put(builders.task(id=task.id, desired_state=State.SHUTDOWN))
    stored = (await read_records(path))[task.id].task
    assert (State.RUNNING, State.SHUTDOWN) == (stored.status.state, stored.desired_state)


async def test_unassigned_task_is_kept_until_deleted(path) -> None:
    task = builders.task()
    async with open_db(path) as db:
        db.put(task)
        await db.flush()
        db.unassign(task.id)
    assert not (await read_records(path))[task.id].assigned
    async with open_db(path) as db:
        db.delete(task.id)
    assert {} == await read_records(path)


async def test_status_does_not_recreate_a_deleted_task(path) -> None:
    task = builders.task()
    async with open_db(path) as db:
        db.put(task)
        db.delete(task.id)
        db.put_status(task.id, api.TaskStatus(state=State.FAILED))
        await db.flush()
        db.put_status(task.id, api.TaskStatus(state=State.FAILED))
    assert {} == await read_records(path)


async def test_pending_writes_are_saved_on_close(path) -> None:
    await fill(path, 3)
    assert 3 == len(await read_records(path))


async def test_concurrent_writes_share_a_transaction(path, monkeypatch) -> None:
    batches = []
    write = task_file.write
    monkeypatch.setattr(
        task_file, "write", lambda db, batch: (batches.append(len(batch)), write(db, batch))
    )
    async with open_db(path) as db:
        for _ in range(1000):
            db.put(builders.task())
        await asyncio.gather(*(db.flush() for _ in range(100)))
        assert [1000] == batches


async def test_write_is_retried_while_the_disk_is_full(path, monkeypatch) -> None:
    clock = FakeClock()
    full = True
    write = task_file.write

    def fail_while_full(connection, batch) -> None:
        if full:
            raise sqlite3.OperationalError("database or disk is full")
        write(connection, batch)

    monkeypatch.setattr(task_file, "write", fail_while_full)
    task = builders.task()
    async with TaskDb(path, clock, random.Random(0)) as db:
        writer = asyncio.create_task(db.run())
        db.put(task)
        flushed = asyncio.create_task(db.flush())
        await clock.wait_sleepers()
        assert not flushed.done()
        db.put_status(task.id, api.TaskStatus(state=State.FAILED))
        full = False
        clock.advance(seconds=1)
        await flushed
        await db.flush()
        writer.cancel()
        await asyncio.wait([writer])
    assert State.FAILED == (await read_records(path))[task.id].task.status.state


async def test_cancelled_write_is_not_lost(path, monkeypatch) -> None:
    clock = FakeClock()
    write = task_file.write
    failures = [sqlite3.OperationalError("disk I/O error")]

    def fail_once(connection, batch) -> None:
        if failures:
            raise failures.pop()
        write(connection, batch)

    monkeypatch.setattr(task_file, "write", fail_once)
    task = builders.task()
    async with TaskDb(path, clock, random.Random(0)) as db:
        writer = asyncio.create_task(db.run())
        db.put(task)
        await clock.wait_sleepers()
        db.put_status(task.id, api.TaskStatus(state=State.RUNNING))
        writer.cancel()
        await asyncio.wait([writer])
    assert State.RUNNING == (await read_records(path))[task.id].task.status.state


CRASH_SCRIPT = """
import asyncio, os, random, sys
from pathlib import Path
from swarmd import api
from swarmd.clock import SystemClock
from workers.agent.tasks.task_db import TaskDb

async def main():
    async with TaskDb(Path(sys.argv[1]), SystemClock(), random.Random(0)) as db:
        asyncio.create_task(db.run())
        for number in range(1000):
            task = api.Task(id=f"task-{number:04}")
            db.put(task)
            db.put_status(task.id, api.TaskStatus(state=api.TaskState.RUNNING))
            if number % 100 == 99:
                await db.flush()
                print(number, flush=True)
                if number == 499:
                    os._exit(9)

asyncio.run(main())
"""


async def test_flushed_writes_survive_a_crash(path) -> None:
    crashed = await asyncio.to_thread(
        subprocess.run,
        [sys.executable, "-c", CRASH_SCRIPT, str(path)],
        capture_output=True,
        check=False,
    )
    assert 9 == crashed.returncode, crashed.stderr
    stored = await read_records(path)
    assert 500 == len(stored)
    assert {State.RUNNING} == {record.task.status.state for record in stored.values()}


async def open_error(path: Path) -> str:
    """Return the error from opening the database, and check that the file is unmodified."""
    before = path.read_bytes()
    with pytest.raises(CannotBootError) as caught:
        await read_records(path)
    assert before == path.read_bytes()
    return str(caught.value)


@pytest.mark.parametrize("size", [0, 1, 99, 100, 4096, 5000, 8192])
async def test_truncated_file_is_rejected(path, size) -> None:
    await fill(path)
    os.truncate(path, size)
    message = await open_error(path)
    assert str(path) in message
    assert "move it away" in message


async def test_corrupt_file_is_rejected(path) -> None:
    await fill(path)
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.seek(size // 2)
        file.write(os.urandom(4096))
    assert "damaged" in await open_error(path)


async def test_corrupt_row_is_rejected(path) -> None:
    await fill(path)
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE tasks SET task = x'ffffff'")
    assert "damaged" in await open_error(path)


async def test_newer_format_is_rejected(path) -> None:
    await fill(path)
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 99")
    assert "format 99" in await open_error(path)


async def test_non_sqlite_file_is_rejected(path) -> None:
    path.parent.mkdir()
    path.write_text("hello" * 1000)
    assert "damaged" in await open_error(path)


async def test_directory_is_rejected(path) -> None:
    path.mkdir(parents=True)
    with pytest.raises(CannotBootError, match=str(path)):
        await read_records(path)
