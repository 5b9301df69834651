"""Tests that statuses are saved before they are reported."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from swarmd import api
from tests.fakes.clock import FakeClock
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.statuses import Statuses, is_passing


class Disk:
    """A fake task database whose flush blocks until `writable` is set."""

    def __init__(self) -> None:
        self.queued: dict[str, int] = {}
        self.written: dict[str, int] = {}
        self.writing = asyncio.Event()
        self.writable = asyncio.Event()

    def put_status(self, task_id: str, status: api.TaskStatus) -> None:
        self.queued[task_id] = status.state

    async def flush(self) -> None:
        batch = dict(self.queued)
        self.writing.set()
        await self.writable.wait()
        self.written |= batch


@pytest.fixture
async def disk() -> Disk:
    return Disk()


async def test_status_is_saved_before_it_is_reported(disk) -> None:
    reporter = Reporter(FakeClock(), random.Random(0))
    sent = asyncio.Queue()

    async def send(updates) -> None:
        for update in updates:
            sent.put_nowait((update.task_id, update.status.state))

    statuses = Statuses(disk, reporter)
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(statuses.run()), group.create_task(reporter.run(send))]
        statuses.record(api.Task(id="a"), api.TaskStatus(state=api.TaskState.PREPARING))
        statuses.record(api.Task(id="b"), api.TaskStatus(state=api.TaskState.RUNNING))
        for _ in range(10):
            await asyncio.sleep(0)
        assert sent.empty()
        statuses.record(api.Task(id="a"), api.TaskStatus(state=api.TaskState.RUNNING))
        statuses.discard("b")
        disk.writable.set()
        assert ("a", api.TaskState.RUNNING) == await sent.get()
        assert sent.empty()
        for task in running:
            task.cancel()


async def test_status_recorded_during_a_write_waits_for_the_next_write(disk) -> None:
    reported = {}

    def update(task_id: str, status: api.TaskStatus, **_) -> None:
        assert status.state == disk.written.get(task_id)
        reported[task_id] = status.state

    statuses = Statuses(disk, SimpleNamespace(update=update))
    statuses.record(api.Task(id="a"), api.TaskStatus(state=api.TaskState.RUNNING))
    flushing = asyncio.create_task(statuses.flush())
    await disk.writing.wait()
    statuses.record(api.Task(id="a"), api.TaskStatus(state=api.TaskState.COMPLETE))
    statuses.record(api.Task(id="b"), api.TaskStatus(state=api.TaskState.RUNNING))
    disk.writable.set()
    await flushing
    assert api.TaskState.COMPLETE == reported["a"]
    await statuses.flush()
    assert api.TaskState.RUNNING == reported["b"]


@pytest.mark.parametrize(
    ("container", "status", "expected"),
    [
        ({"image": "host"}, {"state": "STARTING"}, True),
        ({"image": "nginx"}, {"state": "PREPARING"}, True),
        ({"image": "nginx"}, {"state": "STARTING"}, False),
        ({"image": "host", "healthcheck": {"test": ["CMD", "true"]}}, {"state": "STARTING"}, False),
        ({"image": "host"}, {"state": "PREPARING", "err": "waits for a secret"}, False),
        ({"image": "host"}, {"state": "READY"}, False),
    ],
)
def test_only_states_that_hide_no_running_program_may_wait(container, status, expected):
    assert expected == is_passing(api.Task(spec={"container": container}), api.TaskStatus(**status))
