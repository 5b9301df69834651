"""A task set on a fake engine, and the messages that assign tasks to it."""

import asyncio
import random
from collections import Counter
from contextlib import asynccontextmanager

from swarmd import api
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from tests.fakes.clock import FakeClock
from tests.fakes.dispatcher import Action, Type, change
from tests.fakes.executor import FakeExecutor
from workers.agent.common.problems import Problems
from workers.agent.executors.choose import Engines
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_set import TaskSet

State = api.TaskState


def count_states(tasks: TaskSet) -> dict[int, int]:
    return dict(Counter(manager.status.state for manager in tasks.managers()))


class Node:
    """A task set on a fake engine, with a database on disk."""

    def __init__(self, path) -> None:
        self.clock = FakeClock()
        self.engine = FakeExecutor(self.clock)
        self.path = path

    @asynccontextmanager
    async def running(self):
        """Run the task set without a session for the duration of the block."""
        reporter = Reporter(self.clock, random.Random(0))
        async with TaskDb(StateDir(self.path.parent), self.clock, Problems()) as db:
            self.tasks = TaskSet(
                engines=Engines([self.engine]),
                db=db,
                reporter=reporter,
                dirs=TaskDirs(StateDir(self.path.parent)),
                clock=self.clock,
                rng=random.Random(0),
            )
            loops = [asyncio.create_task(db.run()), asyncio.create_task(self.tasks.run())]
            await asyncio.sleep(0)
            try:
                yield self.tasks
            finally:
                for loop in reversed(loops):
                    loop.cancel()
                    await asyncio.wait([loop])
            assert all(loop.cancelled() for loop in loops)

    async def wait_states(self, **expected: int) -> None:
        counts = {State.Value(name): count for name, count in expected.items()}
        async with asyncio.timeout(60):
            while count_states(self.tasks) != counts:  # noqa: ASYNC110 - no event to wait for
                await asyncio.sleep(0.001)

    async def wait_removed(self, task: api.Task) -> None:
        async with asyncio.timeout(60):
            while task.id in self.engine.processes:  # noqa: ASYNC110 - no event to wait for
                await asyncio.sleep(0.001)


def complete(*items) -> api.AssignmentsMessage:
    return api.AssignmentsMessage(type=Type.COMPLETE, changes=[change(item) for item in items])


def incremental(*, updates=(), removals=()) -> api.AssignmentsMessage:
    changes = [change(item) for item in updates]
    changes += [change(item, Action.REMOVE) for item in removals]
    return api.AssignmentsMessage(type=Type.INCREMENTAL, changes=changes)
