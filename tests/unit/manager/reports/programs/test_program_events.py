"""The rows of `explain`, and the line that explains a crash."""

from random import Random

import pytest

from swarmd.api import times
from swarmd.api.protos.programs_pb2 import OutputLine
from swarmd.common.concurrency import background
from swarmd.rules.lifecycle import memory_restarts, switching
from swarmd.rules.replicas.summary import Summary
from tests.unit.manager.deployments.stacks import Stacks, member, migration, report
from workers.manager.common.facts import facts_of
from workers.manager.relays.log_tails import likely_cause
from workers.manager.reports.journal import pages
from workers.manager.reports.journal.journal import Journal
from workers.manager.reports.programs import events


@pytest.fixture
async def plane():
    async with Stacks() as plane:
        await plane.start_leader()
        await plane.connect("a")
        async with background(Journal(plane.store, plane.clock, Random(1)).run()):
            yield plane


def rows(plane, name, limit=20, **filters):
    found = events.newest(events.read(plane.store.view(), plane.service(name), **filters), limit)
    return [(row.event.entry.what, row.event.count) for row in found]


async def test_later_changes_do_not_hide_a_crash(plane):
    await plane.run(member("web", 1))
    await plane.crash(plane.service())
    await plane.wait(10)
    since = plane.clock.now()
    for version in (2, 3):
        await plane.run(member("web", version))
        await plane.apply(switching.forced(plane.service().spec))
        await plane.wait(10)
    assert rows(plane, "web", limit=2) == [("crashed", 1), ("restarted", 1)]
    assert rows(plane, "web", since=since) == [("deployed", 1), ("restarted", 1)] * 2


async def test_successful_runs_share_a_row_and_evict_no_failure(plane, monkeypatch):
    monkeypatch.setattr(pages, "MAX_OWNER_ENTRIES", 3)
    monkeypatch.setattr(pages, "PAGE_BYTES", 1)
    plane.broken.add(("report", 1))
    await plane.run(migration(1), report(1))
    await plane.wait(70)
    plane.broken.clear()
    await plane.wait(300)
    assert rows(plane, "report") == [("deployed", 1), ("failed", 1), ("ran", 3)]


@pytest.mark.parametrize(
    ("output", "cause"),
    [
        ("", ""),
        ("OSError: handled\nno database", "no database"),
        ("Traceback:\n  File x\nKeyError: 'a'", "KeyError: 'a'"),
        ("TypeError: x\n    at f (a.js:1)\nNode.js v20.1.0", "TypeError: x"),
        ("FATAL ERROR: out of memory\n 9: 0x1 f\n10: 0x2 g", "FATAL ERROR: out of memory"),
        ("FATAL ERROR: out of memory\n 9: 0x1 f\nAborted", "FATAL ERROR: out of memory"),
        (
            "npm error enoent No file: Error: ENOENT\nnpm error A complete log is in x",
            "npm error enoent No file: Error: ENOENT",
        ),
        ("ImportError: a\n[2027] [7] [ERROR] Reason: Worker failed to boot.", "ImportError: a"),
    ],
)
def test_likely_cause(output, cause):
    assert likely_cause([OutputLine(text=line) for line in output.splitlines()]) == cause


async def test_exit_without_a_manager_has_its_own_time_and_cause(plane):
    await plane.run(member("web", 1))
    await plane.wait(100)
    (task,), at = plane.running(plane.service()), plane.clock.now() - 60
    ended = {"at": at, "state": "FAILED", "err": "exit 3", "uptime_seconds": 40}
    await plane.change(task, lambda task: task.status.local_exits.add(**ended))
    await plane.wait(1)
    entry = events.read(plane.store.view(), plane.service())[-1].event.entry
    assert (entry.what, entry.why, entry.tasks[0].uptime_seconds) == ("crashed", "exit 3", 40)
    assert times.seconds(entry.at) == pytest.approx(at)


async def test_restarts_for_memory_are_counted_listed_and_a_problem(plane):
    def summarize():
        return Summary(facts_of(plane.store.view(), plane.service(), plane.clock.now()))

    await plane.run(member("web", 1))
    for count, state in enumerate(("running", "running", "failing", "failing"), 1):
        (task,) = plane.running(plane.service())
        request = memory_restarts.request(2 << 20, 1 << 20)
        await plane.change(task, lambda task, err=request: setattr(task.status, "err", err))
        await plane.wait(20)
        assert (summarize().restarts, summarize().state) == (count, state)
    (row,) = (row for row in events.read(plane.store.view(), plane.service()) if row.is_exit)
    assert (row.event.entry.why, row.event.count) == ("it exceeded its memory threshold", 4)
    await plane.wait(30)
    assert summarize().state == "running"


async def test_stopping_leader_writes_its_last_events():
    async with Stacks() as plane:
        await plane.start_leader()
        await plane.connect("a")
        await plane.run(member("web", 1))
        async with background(Journal(plane.store, plane.clock, Random(1)).run()):
            await plane.wait(1)
            (task,) = plane.running(plane.service())
            await plane.change(task, lambda task: task.status.local_exits.add(state="FAILED"))
            await plane.advance(0.01)
            assert rows(plane, "web") == [("deployed", 1)]
        assert rows(plane, "web") == [("deployed", 1), ("crashed", 1)]


async def test_revision_names_the_number_of_its_stack_if_that_differs(plane):
    for web, worker in ((1, 1), (1, 2), (2, 2)):
        await plane.run(member("web", web), member("worker", worker))
    tx, history = plane.store.view(), await plane.history()
    names = [events.release_name(tx, revision) for revision in history.revisions]
    assert names == ["revision 1", "revision 2 (3 of shop)"]
