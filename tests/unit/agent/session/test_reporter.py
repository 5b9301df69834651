"""Tests for reporting task statuses to the dispatcher."""

import asyncio
import random

import pytest

from swarmd import api
from swarmd.errors import (
    InvalidArgumentError,
    PermissionDeniedError,
    ResourceExhaustedError,
    UnavailableError,
)
from tests.fakes.clock import FakeClock
from workers.agent.session.reporter import Reporter

State = api.TaskState


class Dispatcher:
    """A fake that accepts reports while `unblocked`, unless `error_for` returns an error."""

    def __init__(self) -> None:
        self.reports: list[dict[str, int]] = []
        self.unblocked = asyncio.Event()
        self.unblocked.set()
        self.error_for = lambda report: None
        self._changed = asyncio.Event()

    async def send(self, updates) -> None:
        report = {update.task_id: update.status.state for update in updates}
        await self.unblocked.wait()
        if error := self.error_for(report):
            raise error
        self.reports.append(report)
        self._changed.set()

    @property
    def received(self) -> dict[str, int]:
        return {task: state for report in self.reports for task, state in report.items()}

    async def wait_received(self, expected: dict[str, int]) -> None:
        while self.received != expected:
            self._changed.clear()
            await self._changed.wait()


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def reporter(clock) -> Reporter:
    return Reporter(clock, random.Random(0))


@pytest.fixture
async def dispatcher() -> Dispatcher:
    return Dispatcher()


@pytest.fixture
async def session(reporter, dispatcher):
    running = asyncio.create_task(reporter.run(dispatcher.send))
    yield running
    running.cancel()
    await asyncio.wait([running])


def status(state: int) -> api.TaskStatus:
    return api.TaskStatus(state=state)


async def test_status_is_reported_immediately(reporter, dispatcher, session) -> None:
    reporter.update("a", status(State.RUNNING))
    await dispatcher.wait_received({"a": State.RUNNING})


async def test_changes_during_a_report_are_batched(reporter, dispatcher, session) -> None:
    dispatcher.unblocked.clear()
    reporter.update("a", status(State.READY))
    await asyncio.sleep(0)
    for state in (State.STARTING, State.RUNNING):
        reporter.update("a", status(state))
    reporter.update("b", status(State.RUNNING))
    dispatcher.unblocked.set()
    await dispatcher.wait_received({"a": State.RUNNING, "b": State.RUNNING})
    assert [{"a": State.READY}, {"a": State.RUNNING, "b": State.RUNNING}] == dispatcher.reports


async def test_earlier_state_is_ignored(reporter, dispatcher, session) -> None:
    reporter.update("a", status(State.FAILED))
    reporter.update("a", status(State.RUNNING))
    await dispatcher.wait_received({"a": State.FAILED})


async def test_batch_size_is_limited(reporter, dispatcher, session) -> None:
    for number in range(3000):
        reporter.update(str(number), status(State.RUNNING))
    await dispatcher.wait_received({str(number): State.RUNNING for number in range(3000)})
    assert [1024, 1024, 952] == [len(report) for report in dispatcher.reports]


async def test_failed_report_is_retried(reporter, dispatcher, session, clock) -> None:
    dispatcher.error_for = lambda report: UnavailableError("no leader")
    reporter.update("a", status(State.RUNNING))
    await clock.wait_sleepers()
    dispatcher.error_for = lambda report: None
    reporter.update("a", status(State.FAILED))
    clock.advance(seconds=0.1)
    await dispatcher.wait_received({"a": State.FAILED})


async def test_new_session_receives_all_statuses(reporter, dispatcher) -> None:
    for task, state in (("a", State.RUNNING), ("b", State.FAILED)):
        reporter.update(task, status(state))
    for _ in range(2):
        dispatcher.reports.clear()
        running = asyncio.create_task(reporter.run(dispatcher.send))
        await dispatcher.wait_received({"a": State.RUNNING, "b": State.FAILED})
        running.cancel()
        await asyncio.wait([running])


async def test_discarded_task_is_not_reported(reporter, dispatcher) -> None:
    for task in ("a", "b"):
        reporter.update(task, status(State.RUNNING))
    reporter.discard("a")
    running = asyncio.create_task(reporter.run(dispatcher.send))
    await dispatcher.wait_received({"b": State.RUNNING})
    running.cancel()
    await asyncio.wait([running])


async def test_rejected_task_does_not_block_others(reporter, dispatcher, session) -> None:
    dispatcher.error_for = lambda report: (
        PermissionDeniedError("foreign") if "x" in report else None
    )
    for task in ("a", "b", "x", "c", "d"):
        reporter.update(task, status(State.RUNNING))
    await dispatcher.wait_received(dict.fromkeys(("a", "b", "c", "d"), State.RUNNING))


async def test_oversized_report_is_split(reporter, dispatcher, session) -> None:
    dispatcher.error_for = lambda report: (
        ResourceExhaustedError("message larger than max") if len(report) > 3 else None
    )
    for number in range(20):
        reporter.update(str(number), status(State.RUNNING))
    await dispatcher.wait_received({str(number): State.RUNNING for number in range(20)})


async def test_invalid_session_stops_the_reporter(reporter, dispatcher) -> None:
    dispatcher.error_for = lambda report: InvalidArgumentError("session invalid")
    reporter.update("a", status(State.RUNNING))
    with pytest.raises(InvalidArgumentError):
        await reporter.run(dispatcher.send)


async def test_passing_state_is_reported_only_if_it_lasts(reporter, dispatcher, session, clock):
    await asyncio.sleep(0)  # A new session sends everything at once.
    reporter.update("quick", status(State.PREPARING), is_passing=True)
    reporter.update("slow", status(State.STARTING), is_passing=True)
    reporter.update("blocked", api.TaskStatus(state=State.PREPARING, err="no image"))
    await clock.wait_sleepers()
    reporter.update("quick", status(State.RUNNING))
    await dispatcher.wait_received({"blocked": State.PREPARING, "quick": State.RUNNING})
    assert not reporter.is_acknowledged("slow")
    await clock.wait_sleepers()
    clock.advance(seconds=0.5)
    await reporter.wait_acknowledged()
    assert [["blocked"], ["quick"], ["slow"]] == list(map(list, dispatcher.reports))
