"""Run a real task set on a real engine, with the test in the place of a manager."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from random import Random

from swarmd import api
from swarmd.api import conditions, times
from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import Changes, OwnedTasks, time_limit
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from tests.fakes.dispatcher import Type, change
from tests.support.servers.docker_engine import Dockerd, container_task, docker_engine
from tests.support.servers.host_engine import host_engine, host_task
from workers.agent.common.problems import Problems
from workers.agent.executors.choose import Engines
from workers.agent.networks.router import TrafficRouter
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet


class TaskRunner(TrafficRouter):
    """An agent without a session. It runs containers if it has a `dockerd`."""

    def __init__(self, state_dir: StateDir, root: Path, dockerd: Dockerd | None) -> None:
        self.state_dir, self.root, self.dockerd = state_dir, root, dockerd
        self.reported: dict[str, api.TaskStatus] = {}
        self.drained: dict[str, tuple] = {}
        """Each task's stop reason and files at the time when it was first drained."""
        self._reports = Changes()
        self._agent = contextlib.AsyncExitStack()
        self._session = OwnedTasks()

    def task(self, script: str, *, check: str = "", shares: bool = True, **options) -> api.Task:
        """Build a task that runs a script in a directory that it shares with the test."""
        task = (container_task if self.dockerd else host_task)("sh", "-c", script)
        task.status.state, container = api.TaskState.ASSIGNED, task.spec.container
        task.spec.restart.condition = api.RestartPolicy.NONE
        self.path(task).mkdir()
        container.dir = path = str(self.path(task))
        if self.dockerd:
            container.mounts.add(type=api.Mount.BIND, source=path, target=path, readonly=not shares)
        container.stop_grace_period.CopyFrom(times.duration(100))
        container.healthcheck.CopyFrom(
            api.HealthConfig(
                test=["CMD-SHELL", check] if check else [],
                interval=times.duration(0.3),
                start_period=times.duration(60),
                retries=1,
            )
        )
        for name, text in options.items():
            task.service_annotations.labels[f"swarmd.{name.replace('_', '-')}"] = text
        return task

    def path(self, task: api.Task, name: str = "") -> Path:
        return self.root / task.id / name

    def assign(self, *tasks: api.Task) -> None:
        changes = [change(task) for task in tasks]
        self.tasks.apply(api.AssignmentsMessage(type=Type.COMPLETE, changes=changes))

    def manager(self, task: api.Task) -> TaskManager:
        return next(manager for manager in self.tasks.managers() if manager.task.id == task.id)

    async def wait(self, task: api.Task, until: int | Callable) -> api.TaskStatus:
        """Return the task's reported status once it has reached a state or meets a condition."""
        meets = until if callable(until) else lambda status: status.state >= until
        with contextlib.suppress(TimeoutError):
            async with time_limit(60):
                await self._reports.wait_until(
                    lambda: task.id in self.reported and meets(self.reported[task.id])
                )
        assert meets(self.reported[task.id]), self.reported[task.id]
        return self.reported[task.id]

    async def drain(self, task: api.Task) -> None:
        files = {path.name for path in self.path(task).iterdir()}
        self.drained.setdefault(task.id, (conditions.stop_reason(task.status), files))

    async def start(self) -> None:
        enter, clock, state_dir = self._agent.enter_async_context, SystemClock(), self.state_dir
        engine = docker_engine(self.dockerd, state_dir) if self.dockerd else host_engine(state_dir)
        self.engine = await enter(engine)
        db = await enter(TaskDb(state_dir, clock, Problems()))
        self._reporter = Reporter(clock, Random())
        self.tasks = TaskSet(
            engines=Engines([self.engine.executor]),
            db=db,
            reporter=self._reporter,
            dirs=TaskDirs(state_dir),
            router=self,
            clock=clock,
            rng=Random(),
        )
        for loop in (db.run(), self.tasks.run()):
            (await enter(OwnedTasks())).start(loop)
        self.connect()
        await asyncio.sleep(0)

    async def stop(self) -> None:
        await self.disconnect()
        await self._agent.aclose()

    def connect(self) -> None:
        async def receive(updates) -> None:
            self.reported.update((update.task_id, update.status) for update in updates)
            self._reports.notify()

        self._session.start(self._reporter.run(receive))

    async def disconnect(self) -> None:
        await self._session.close()
        self.tasks.contact.disconnected()
        self.reported.clear()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["TaskRunner"]:
        await self.start()
        try:
            yield self
        finally:
            live = self.tasks.live()
            self.tasks.begin_shutdown()
            await asyncio.gather(*(self.engine.controller(task).terminate() for task in live))
            await self.stop()
