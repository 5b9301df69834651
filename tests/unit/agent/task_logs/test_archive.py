"""Tests for retaining, limiting and reading the logs of removed tasks."""

import asyncio
import contextlib
import errno
import shutil
from collections.abc import AsyncIterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime import task_logs
from swarmd.rules.runtime.log_blocks import Origin
from tests.fakes.clock import START, FakeClock
from tests.support.objects import builders
from tests.support.objects.log_lines import single_lines
from workers.agent.executors.errors import GoneError
from workers.agent.executors.supervisor import output
from workers.agent.task_logs import archive_files, retention
from workers.agent.task_logs.archive import LogArchive, LogWriter
from workers.agent.task_logs.merge import merge
from workers.agent.task_logs.retained import RetainedLogs

ENTRY_BYTES = 3 * 4096  # a directory, a log and its index
OUT, ERR = api.LogStream.LOG_STREAM_STDOUT, api.LogStream.LOG_STREAM_STDERR


class Node:
    """An archive with its task directories."""

    def __init__(self, root: Path) -> None:
        self.root, self.clock = root, FakeClock()
        self.assigned: list[api.Task] = []
        self.running: asyncio.Task[None] | None = None

    async def start(self, max_bytes: int = 1 << 30) -> None:
        await self.stop()
        self.archive = LogArchive(self.root / "logs", max_bytes, self.clock)
        self.running = asyncio.create_task(self.archive.run(lambda: self.assigned))
        await self.archive.wait_loaded()

    async def stop(self) -> None:
        if self.running:
            self.running.cancel()
            await asyncio.wait([self.running])

    async def sweep(self, seconds: float) -> None:
        async with asyncio.timeout(60):
            await self.clock.wait_sleepers()
            self.clock.advance(seconds=seconds)
            await asyncio.sleep(0)
            await self.clock.wait_sleepers()

    def task(self, service: str = "web", slot: int = 1, image: str = "host", **labels) -> api.Task:
        self.clock.advance(seconds=1)
        task = builders.task(service_id=service, slot=slot)
        task.spec.container.image = image
        task.meta.created_at.CopyFrom(times.timestamp(self.clock.now()))
        for name, value in labels.items():
            task.service_annotations.labels["swarmd." + name.replace("_", "-")] = value
        return task

    def write(self, task: api.Task, *lines: str, file_bytes: int = 1 << 20) -> Path:
        directory = self.root / "tasks" / task.id
        directory.mkdir(parents=True, exist_ok=True)
        with LogWriter(directory / "stdout.log", file_bytes, 9) as writer:
            for line in lines:
                writer.write(f"{line}\n".encode(), self.clock.now())
        return directory

    async def remove(self, *lines: str, **fields) -> api.Task:
        task = self.task(**fields)
        await self.archive.retain(task, None, self.write(task, *lines))
        return task

    async def messages(self, service: str = "web", **options) -> list[api.LogMessage]:
        entries = self.archive.select(api.LogSelector(service_ids=[service]), "n1")
        reader = RetainedLogs(self.archive, "n1", self.clock)
        sources = await reader.sources(entries, api.LogSubscriptionOptions(**options))
        return [message async for message in single_lines(merge(sources))]

    async def lines(self, service: str = "web", **options) -> list[str]:
        return [entry.data.decode().strip() for entry in await self.messages(service, **options)]

    def directories(self) -> list[Path]:
        return list((self.root / "logs" / "v1").glob("*/*/"))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    node = Node(tmp_path)
    await node.start()
    yield node
    await node.stop()


@pytest.fixture
def instant_threads(monkeypatch):
    """Finish each call before the event loop's next turn, as happens when the loop is busy."""

    def submit(_, call, *args):
        future = Future()
        future.set_result(call(*args))
        return future

    monkeypatch.setattr(ThreadPoolExecutor, "submit", submit)


async def test_logs_are_renamed_and_other_files_deleted(node: Node):
    task = node.task(slot=7)
    directory = node.write(task, "hello")
    (directory / "started").touch()
    inode = (directory / "stdout.log").stat().st_ino
    await node.archive.retain(task, None, directory)
    await node.archive.retain(task, None, directory)
    (archived,) = node.directories()
    assert {"stdout.log", "stdout.log.times"} == {path.name for path in archived.iterdir()}
    assert inode == (archived / "stdout.log").stat().st_ino
    (message,) = await node.messages()
    assert (task.id, 7) == (message.context.task_id, Origin.of(message).removed_slot)


async def test_silent_task_leaves_nothing(node: Node):
    await node.remove()
    assert not (node.root / "logs").exists()


async def test_first_format_is_readable_and_others_are_left_alone(node: Node, caplog):
    entry = node.root / "logs/v1/web" / f"task1.2.{int(START)}000.{int(START)}000.8192"
    entry.mkdir(parents=True)
    (entry / "stderr.log").write_text("old\n")
    (node.root / "logs/v2/web").mkdir(parents=True)
    await node.start()
    assert ["old"] == await node.lines()
    assert (node.root / "logs/v2/web").exists()
    assert "unknown format" in caplog.text


async def test_size_limit_deletes_the_oldest_tasks(node: Node):
    for number in range(30):
        await node.remove(str(number), log_retention_size=str(3 * ENTRY_BYTES))
        assert min(number + 1, 3) == len(node.directories())
    assert ["27", "28", "29"] == await node.lines()


async def test_size_of_zero_retains_nothing(node: Node):
    await node.remove("earlier")
    await node.remove("secret", log_retention_size="0")
    assert [] == node.directories()


async def test_large_task_keeps_its_newest_files(node: Node):
    task = node.task(log_retention_size=str(ENTRY_BYTES + 8192))
    await node.archive.retain(task, None, node.write(task, *"abcde", file_bytes=1))
    assert ["d", "e"] == await node.lines()


async def test_age_limit_survives_a_restart(node: Node):
    await node.remove("short", log_retention="1h")
    await node.remove("long", service="db")
    await node.start()
    await node.sweep(3500)
    assert ["short"] == await node.lines()
    await node.sweep(200)
    assert ([], ["long"]) == (await node.lines(), await node.lines("db"))
    assert ["db"] == [path.name for path in (node.root / "logs/v1").iterdir()]


async def test_limits_come_from_the_newest_task(node: Node):
    outdated = node.task(log_retention="1s")
    await node.remove("kept", log_retention="1h")
    await node.archive.retain(outdated, None, node.write(outdated, "history"))
    node.assigned.append(node.task(log_retention="3h"))
    await node.sweep(7200)
    assert {"kept", "history"} == set(await node.lines())


async def test_node_limit_takes_from_the_largest_service(node: Node):
    await node.start(max_bytes=4 * ENTRY_BYTES)
    await node.remove("rare", service="db")
    for number in range(9):
        await node.remove(str(number))
    assert (["6", "7", "8"], ["rare"]) == (await node.lines(), await node.lines("db"))


async def test_number_of_entries_is_bounded(node: Node, monkeypatch):
    monkeypatch.setattr(retention, "MAX_ENTRIES", 2)
    for line in "abc":
        await node.remove(line)
    assert ["b", "c"] == await node.lines()


async def test_selection_by_id_examines_no_other_entry(node: Node, monkeypatch):
    first, second, _ = [await node.remove("a", service="w" * 25, slot=n) for n in (1, 2, 2)]
    examined, selects = [], task_logs.selects_removed
    monkeypatch.setattr(task_logs, "selects_removed", lambda *a: examined.append(a) or selects(*a))

    def select(key):
        return [entry.slot for entry in node.archive.select(api.LogSelector(task_ids=[key]), "n1")]

    assert ([1], [], 0) == (select(first.id), select("x" * 25), len(examined))
    assert [2, 2] == select(task_logs.replica_key(second.service_id, 2))


async def test_archive_shrinks_if_the_disk_is_almost_full(node: Node, monkeypatch):
    await node.remove("x" * (3 << 20))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    task = await node.remove("y" * (3 << 20))
    assert [task.id] == [path.name.partition(".")[0] for path in node.directories()]


async def test_simultaneous_removals_free_the_missing_space_once(
    node: Node, instant_threads, monkeypatch
):
    def disk_usage(_):
        used = len(list(node.root.rglob("stdout.log"))) * ((1 << 20) + 2 * 4096)
        return SimpleNamespace(free=(256 << 20) + (21 << 19) - used)  # Ten entries fit.

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    line = "x" * ((1 << 20) - 1)
    for _ in range(10):
        await node.remove(line)
    await asyncio.gather(*(node.remove(line) for _ in range(3)))
    assert 10 == len(node.directories())


async def test_removals_do_not_wait_for_each_other(node: Node, instant_threads):
    await node.start(max_bytes=3 * ENTRY_BYTES)

    async def count_turns(tasks):
        removals = asyncio.gather(*(node.remove(str(number)) for number in range(tasks)))
        turns = 0
        while not removals.done():
            turns += 1
            await asyncio.sleep(0)
        return turns

    assert await count_turns(100) <= 2 * await count_turns(1)
    assert (["98", "99", "0"], 3) == (await node.lines(), len(node.directories()))


async def test_eviction_of_a_last_entry_keeps_one_that_is_arriving(node: Node, instant_threads):
    await node.start(max_bytes=2 * ENTRY_BYTES)
    await node.remove("x" * 4096)
    await asyncio.gather(node.remove("other", service="db"), node.remove("new"))
    assert (["new"], ["other"]) == (await node.lines(), await node.lines("db"))


async def test_find_returns_a_task_as_soon_as_its_files_have_moved(node: Node, instant_threads):
    task = node.task()
    directory = node.write(task, "hello")
    removal = asyncio.create_task(node.archive.retain(task, None, directory))
    while directory.exists():  # noqa: ASYNC110 - one turn at a time
        await asyncio.sleep(0)
    assert task.id == (await node.archive.find(task)).task_id
    await removal


async def test_failure_does_not_prevent_the_removal(node: Node, monkeypatch, caplog):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(archive_files, "move_in", fail)
    await node.remove("lost")
    assert [] == await node.lines()
    assert "cannot retain a task's logs" in caplog.text


async def test_tail_treats_the_removed_tasks_of_a_slot_as_one(node: Node):
    await node.remove("a1", "a2")
    await node.remove("b1", "b2", "b3", "b4", slot=2)
    await node.remove("a3", "a4")
    assert ["a2", "b2", "b3", "b4", "a3", "a4"] == await node.lines(tail=-4)
    assert [] == await node.lines(tail=-1)


async def test_read_continues_while_the_task_is_archived(node: Node):
    task = node.task()
    directory = node.write(task, *"abcde", file_bytes=1)
    lines = output.read(directory, Origin(), api.LogSubscriptionOptions(), node.clock)
    async with contextlib.aclosing(lines):
        first = await anext(lines)
        await node.archive.retain(task, None, directory)
        assert b"a\nb\nc\nd\ne\n" == first.data + b"".join([line.data async for line in lines])


async def test_container_logs_are_copied_with_their_streams_and_times(node: Node):
    written = [(OUT, START + 0.25, b"one\n"), (ERR, START + 0.5, b"two\n"), (OUT, START + 1, b"3")]

    async def logs(_):
        for stream, time, data in written:
            yield api.LogMessage(stream=stream, timestamp=times.timestamp(time), data=data)

    await node.archive.retain(node.task(image="nginx"), SimpleNamespace(logs=logs), Path())
    assert written == [
        (message.stream, times.seconds(message.timestamp), message.data)
        for message in await node.messages()
    ]


async def test_missing_container_leaves_nothing(node: Node):
    def logs(_):
        raise GoneError("no such container")

    await node.archive.retain(node.task(image="nginx"), SimpleNamespace(logs=logs), Path())
    assert [] == node.directories()
