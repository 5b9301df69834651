"""Tests for the durability of the task database and its handling of corrupt files."""

import asyncio
import os
import random
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import CannotBootError
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state import task_file
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import TaskFile
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from workers.agent.common.problems import Problems
from workers.agent.tasks.task_db import TaskDb

State = api.TaskState


@asynccontextmanager
async def open_db(path: Path, problems: Problems | None = None) -> AsyncIterator[TaskDb]:
    async with TaskDb(StateDir(path.parent.parent), FakeClock(), problems or Problems()) as db:
        writer = asyncio.create_task(db.run())
        try:
            yield db
        finally:
            writer.cancel()
            await asyncio.wait([writer])


async def read_records(path: Path) -> dict[str, task_file.Record]:
    async with TaskDb(StateDir(path.parent.parent), FakeClock(), Problems()) as db:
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
    await fill(path, 1)
    batches = []
    write = TaskFile.write
    monkeypatch.setattr(
        TaskFile, "write", lambda file, batch: (batches.append(len(batch)), write(file, batch))
    )
    async with open_db(path) as db:
        for _ in range(1000):
            db.put(builders.task())
        await asyncio.gather(*(db.flush() for _ in range(100)))
        assert [1000] == batches


@pytest.mark.usefixtures("lingering_user")
async def test_unsaved_writes_reach_the_next_agent_and_then_the_disk(path, monkeypatch) -> None:
    state_dir, problems = StateDir(path.parent.parent), Problems()
    await fill(path, 2)
    kept, deleted = await read_records(path)
    task = builders.task()

    def fail(*_) -> None:
        raise sqlite3.OperationalError("disk I/O error")

    state_dir.make_volatile()
    try:
        with monkeypatch.context() as patch:
            patch.setattr(task_file, "_write", fail)
            async with open_db(path, problems) as db:
                db.put(task)
                db.put_status(task.id, api.TaskStatus(state=State.FAILED))
                db.delete(deleted)
                await db.flush()
                assert "disk I/O error" in problems.current[ProblemKind.STORAGE]
                assert {kept, task.id} == {task.id for task in task_file.read_tasks(state_dir)}
        assert {kept, task.id} == (await read_records(path)).keys()
        assert not state_dir.volatile.unsaved_tasks.exists()
    finally:
        state_dir.remove_volatile()
    assert State.FAILED == (await read_records(path))[task.id].task.status.state


CRASH_SCRIPT = """
import asyncio, os, sys
from pathlib import Path
from swarmd import api
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from workers.agent.common.problems import Problems
from workers.agent.tasks.task_db import TaskDb

async def main():
    async with TaskDb(StateDir(Path(sys.argv[1]).parent.parent), FakeClock(), Problems()) as db:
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


def corrupt_page(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        file.write(random.Random(0).randbytes(4096))


def corrupt_row(path: Path) -> None:
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("UPDATE tasks SET task = x'ffffff'")


DAMAGE = {
    **{
        f"{size} bytes": partial(os.truncate, length=size) for size in (0, 1, 100, 4096, 5000, 8192)
    },
    "page": corrupt_page,
    "row": corrupt_row,
    "text": lambda path: path.write_text("hello" * 1000),
}


@pytest.mark.parametrize("damage", DAMAGE)
async def test_damaged_file_is_set_aside(path, damage: str) -> None:
    await fill(path)
    DAMAGE[damage](path)
    before, problems, task = path.read_bytes(), Problems(), builders.task()
    async with open_db(path, problems) as db:
        assert ([], True) == (db.records, db.was_lost)
        assert f"{path} was damaged" in problems.current[ProblemKind.STATE]
        db.put(task)
    assert before == path.with_name("tasks.db.damaged").read_bytes()
    assert {task.id} == (await read_records(path)).keys()


async def test_newer_format_is_rejected_and_unchanged(path) -> None:
    await fill(path)
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA user_version = 99")
    before = path.read_bytes()
    with pytest.raises(CannotBootError, match="format 99"):
        await read_records(path)
    assert before == path.read_bytes()


async def test_directory_is_set_aside(path) -> None:
    path.mkdir(parents=True)
    await fill(path, 1)
    assert 1 == len(await read_records(path))
