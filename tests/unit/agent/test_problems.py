"""The agent's record of its problems."""

import asyncio

from swarmd.api.node_problems import ProblemKind
from workers.agent.problems import Problems


def test_problem_lasts_until_every_source_clears_it():
    problems = Problems()
    problems.set(ProblemKind.STORAGE, "cannot write tasks.db", source="database")
    problems.set(ProblemKind.STORAGE, "cannot write task files", source="files")
    assert {ProblemKind.STORAGE: "cannot write tasks.db"} == problems.current
    problems.set(ProblemKind.STORAGE, "", source="database")
    assert {ProblemKind.STORAGE: "cannot write task files"} == problems.current
    problems.set(ProblemKind.STORAGE, "", source="files")
    assert {} == problems.current


async def test_only_changes_wake_waiters():
    problems = Problems()
    problems.set(ProblemKind.STATE, "tasks.db was damaged")
    waiter = asyncio.create_task(problems.wait_change())
    await asyncio.sleep(0)
    problems.set(ProblemKind.STATE, "tasks.db was damaged")
    problems.set(ProblemKind.STORAGE, "")
    await asyncio.sleep(0)
    assert not waiter.done()
    problems.set(ProblemKind.STATE, "")
    await waiter
