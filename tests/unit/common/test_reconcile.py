"""The reconcile loop and the reporting of repeated failures."""

import asyncio
import contextlib

import pytest

from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.fakes.clock import FakeClock
from workers.agent.common.problems import Problems
from workers.common import reconcile
from workers.common.reconcile import Failures, ReconcileLoop, reporting_to


class Subject:
    """A loop whose passes return or raise `result`."""

    def __init__(self, result):
        self.clock, self.problems, self.result, self.resyncs = FakeClock(), Problems(), result, []
        self.loop = ReconcileLoop("load rules", self._reconcile, self.clock, resync_seconds=10)

    async def _reconcile(self, is_resync):
        self.resyncs.append(is_resync)
        if isinstance(self.result, Exception):
            raise self.result
        return self.result

    async def advance(self, seconds):
        for _ in range(8 * seconds):
            self.clock.advance(seconds=0.125)
            for _ in range(10):
                await asyncio.sleep(0)


@contextlib.asynccontextmanager
async def running(result):
    subject = Subject(result)
    with reporting_to(subject.problems.set):
        task = asyncio.create_task(subject.loop.run())
    await subject.loop.sync()
    yield subject
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize("error", [OSError("refused"), ValueError("refused")])
async def test_failure_is_retried_logged_once_and_reported_until_it_ends(error, caplog):
    async with running(error) as subject:
        await subject.advance(1)
        assert {} == subject.problems.current
        await subject.advance(59)
        assert {ProblemKind.NETWORK: "failed to load rules: refused"} == subject.problems.current
        assert 12 <= len(subject.resyncs) <= 20
        assert all(subject.resyncs)
        assert 1 == caplog.messages.count("failed to load rules")
        subject.result = None
        await subject.advance(6)
        assert ({}, "") == (subject.problems.current, subject.loop.error)


async def test_stopped_loop_leaves_no_problem():
    async with running(OSError("refused")) as subject:
        await subject.advance(10)
        assert subject.problems.current
    assert {} == subject.problems.current


async def test_idle_loop_runs_only_on_request():
    async with running(None) as subject:
        await subject.loop.sync()
        subject.loop.resync()
        await subject.advance(30)
        assert [True, False, True] == subject.resyncs


async def test_frequent_passes_do_not_postpone_the_resync():
    async with running(3) as subject:
        await subject.advance(11)
        assert [True, False, False, False, True] == subject.resyncs


async def test_each_action_is_reported_until_an_attempt_lasts(monkeypatch):
    monkeypatch.setattr(reconcile, "_RECOVERY_SECONDS", 0)
    clock, problems = FakeClock(), Problems()
    first, second = Failures("read", clock), Failures("write", clock)
    with reporting_to(problems.set):
        for failures in [first, second] * 3:
            failures.add("refused")
            clock.advance(seconds=10)
        assert {ProblemKind.AGENT: "failed to read: refused (and 1 more)"} == problems.current
        assert 2 == len(problems.details)
        first.clear_unless_repeated()
        second.clear_unless_repeated()
        second.add("refused")
        await problems.changes.next.wait()
    assert {ProblemKind.AGENT: "failed to write: refused"} == problems.current
