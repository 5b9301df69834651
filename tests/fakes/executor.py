"""A fake executor with scripted task behaviour.

    engine = FakeExecutor(clock)
    engine.behaviour = TaskBehaviour(runs_for=30, exits_with=1)  # the default for all tasks
    engine.overrides["task-id"] = TaskBehaviour(prepare_fails=RejectedError("no such image"))

As with a real executor, a process outlives its controller and can be adopted by a new one.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

from swarmd import api
from swarmd.common.clock import Clock
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import AlreadyStartedError, ExitError, GoneError


@dataclass(slots=True)
class TaskBehaviour:
    """The behaviour of a task. Each exception is raised on every call until it is cleared."""

    runs_for: float | None = None  # seconds, or None to run until stopped
    exits_with: int = 0
    ignores_stop: bool = False  # exits only when killed, or ended by the test
    prepare_hangs: bool = False
    start_hangs: bool = False
    prepare_fails: BaseException | None = None
    start_fails: BaseException | None = None
    shutdown_fails: BaseException | None = None
    remove_fails: BaseException | None = None
    status_fails: BaseException | None = None


@dataclass(slots=True)
class FakeProcess:
    """The state of one task's process."""

    started: bool = False
    exit_code: int | None = None
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    def end(self, code: int) -> None:
        if self.exit_code is None:
            self.exit_code = code
            self.ended.set()


class FakeExecutor:
    """An executor that tracks its `processes` and counts the `calls` to its controllers."""

    def __init__(self, clock: Clock, image: str = "host") -> None:
        self.address = "supervisor:///fake"
        self.clock = clock
        self.image = image
        self.behaviour = TaskBehaviour()
        self.overrides: dict[str, TaskBehaviour] = {}
        self.processes: dict[str, FakeProcess] = {}
        self.calls: Counter[tuple[str, str]] = Counter()
        self.starts: Counter[str] = Counter()
        self.node = api.Node()
        self.describe_fails: Exception | None = None
        self.starting = 0
        self.max_starting = 0

    async def run(self) -> None:
        await asyncio.Event().wait()

    async def describe(self, description: api.NodeDescription) -> None:
        if self.describe_fails is not None:
            raise self.describe_fails
        description.engine.plugins.add(type="Engine", name="supervisor")

    async def configure(self, node: api.Node) -> None:
        self.node = node

    def accepts(self, task: api.Task) -> bool:
        return task.spec.container.image == self.image

    def controller(
        self, task: api.Task, dependencies: Dependencies, directory: Path
    ) -> "FakeController":
        self.calls["controller", task.id] += 1
        return FakeController(self, task, dependencies)

    def count(self, call: str) -> int:
        """Count the calls to a controller method across all tasks."""
        return sum(times for (name, _), times in self.calls.items() if name == call)


class FakeController:
    """The controller for one task of a FakeExecutor."""

    def __init__(self, executor: FakeExecutor, task: api.Task, dependencies: Dependencies) -> None:
        self.executor = executor
        self.task = task
        self.dependencies = dependencies

    @property
    def behaviour(self) -> TaskBehaviour:
        return self.executor.overrides.get(self.task.id, self.executor.behaviour)

    @property
    def process(self) -> FakeProcess:
        process = self.executor.processes.get(self.task.id)
        if process is None:
            message = f"task {self.task.id} is not here"
            raise GoneError(message)
        return process

    async def update(self, task: api.Task) -> None:
        self._record_call("update")
        self.task = task

    async def prepare(self) -> None:
        async with self._track_start():
            self._record_call("prepare")
            await asyncio.sleep(0)
            _raise_if_set(self.behaviour.prepare_fails)
            if self.behaviour.prepare_hangs:
                await asyncio.Event().wait()
            self.executor.processes.setdefault(self.task.id, FakeProcess())

    async def start(self) -> None:
        async with self._track_start():
            self._record_call("start")
            await asyncio.sleep(0)
            _raise_if_set(self.behaviour.start_fails)
            if self.process.started:
                message = f"task {self.task.id} was started before"
                raise AlreadyStartedError(message)
            self.process.started = True
            self.executor.starts[self.task.id] += 1
            if self.behaviour.start_hangs:
                await asyncio.Event().wait()

    async def wait(self) -> None:
        self._record_call("wait")
        process = self.process
        if self.behaviour.runs_for is not None and not process.ended.is_set():
            await self.executor.clock.sleep(self.behaviour.runs_for)
            process.end(self.behaviour.exits_with)
        await process.ended.wait()
        if process.exit_code:
            raise ExitError(process.exit_code)

    async def shutdown(self) -> None:
        self._record_call("shutdown")
        _raise_if_set(self.behaviour.shutdown_fails)
        if self.behaviour.ignores_stop:
            await self.process.ended.wait()
        self.process.end(143)

    async def terminate(self) -> None:
        self._record_call("terminate")
        self.process.end(137)

    async def reset(self) -> None:
        self._record_call("reset")
        self.executor.processes.pop(self.task.id, None)

    async def remove(self) -> None:
        self._record_call("remove")
        _raise_if_set(self.behaviour.remove_fails)
        process = self.executor.processes.pop(self.task.id, None)
        if process is not None:
            process.end(137)

    async def close(self) -> None:
        self._record_call("close")

    async def container_status(self) -> api.ContainerStatus:
        _raise_if_set(self.behaviour.status_fails)
        process = self.executor.processes.get(self.task.id)
        if process is None:
            return api.ContainerStatus()
        return api.ContainerStatus(
            container_id=self.task.id, pid=1000, exit_code=process.exit_code or 0
        )

    async def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:
        for line in ():
            yield line

    def _record_call(self, call: str) -> None:
        self.executor.calls[call, self.task.id] += 1

    def _track_start(self) -> "_StartCounter":
        return _StartCounter(self.executor)


class _StartCounter:
    """Counts how many tasks are prepared or started at the same time."""

    def __init__(self, executor: FakeExecutor) -> None:
        self._executor = executor

    async def __aenter__(self) -> None:
        self._executor.starting += 1
        self._executor.max_starting = max(self._executor.max_starting, self._executor.starting)

    async def __aexit__(self, *_: object) -> None:
        self._executor.starting -= 1


def _raise_if_set(failure: BaseException | None) -> None:
    if failure is not None:
        raise failure
