"""A simulated executor, whose processes survive an agent restart but not a power loss.

Each task gets a random behaviour when it is prepared. It may run indefinitely, exit, be rejected,
hang while preparing or starting, fail temporarily, or use its whole grace period to stop.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, Final, Protocol

from swarmd import api
from swarmd.api import tasks
from swarmd.api.runtime import confinement
from swarmd.api.settings import kinds
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExitError,
    GoneError,
    RejectedError,
    TemporaryError,
)
from workers.simulation import coverage

GRACE_SECONDS: Final = 10.0
BAD_RELEASE: Final = "RELEASE=bad"
"""The environment entry of a release whose tasks fail until the faults are repaired."""
SLOW_JOB: Final = "JOB=slow"
"""The environment entry of a job that takes ten times as long."""
_JOB_SECONDS: Final = (0.2, 4.0)
_FAILING_SECONDS: Final = (0.0, 20.0)
_BROKEN_EXIT_CODE: Final = 3
"""The exit code of every task of a broken service."""
_ADDRESS: Final = "supervisor:///simulated"


class HostObserver(Protocol):
    """A receiver for process events on the simulated hosts."""

    def process_started(self, node_id: str, task_id: str) -> None: ...
    def process_ended(self, node_id: str, task_id: str) -> None: ...
    def process_reset(self, task: api.Task, process: "Process | None") -> None: ...
    def process_interrupted(self, task_id: str) -> None: ...
    def report_violation(self, invariant: str, message: str) -> None: ...


@dataclass(slots=True)
class Behaviour:
    """The scripted behaviour of one task."""

    runs_for: float | None = None
    exits_with: int = 0
    rejected: bool = False
    hangs_preparing: bool = False
    hangs_starting: bool = False
    temporary_failures: int = 0
    stops_slowly: bool = False


@dataclass(slots=True)
class Process:
    """The state of a task's process on its host."""

    task: api.Task
    behaviour: Behaviour
    started: bool = False
    exit_code: int | None = None
    lost: bool = False
    stopped_at: float | None = None
    """When the running process received its stop signal."""
    ended_at: float = 0.0
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_running(self) -> bool:
        return self.started and self.exit_code is None


class Workload:
    """The source of task behaviours. A task misbehaves with `fault_probability`."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.fault_probability = 0.0
        self.broken: set[str] = set()
        """The IDs of services whose tasks all fail the same way shortly after starting."""
        self.healed = asyncio.Event()

    def apply_outage(self, process: Process) -> None:
        """Make a starting process fail if its service is broken now, whenever it was prepared."""
        is_bad = BAD_RELEASE in process.task.spec.container.env and not self.healed.is_set()
        if is_bad or process.task.service_id in self.broken:
            seconds = self._rng.uniform(0, 1)
            process.behaviour = Behaviour(runs_for=seconds, exits_with=_BROKEN_EXIT_CODE)

    def choose_behaviour(self, task: api.Task) -> Behaviour:
        rng = self._rng
        duration = rng.uniform(*_JOB_SECONDS) if task.HasField("job_iteration") else None
        if duration is not None and SLOW_JOB in task.spec.container.env:
            duration *= 10
        if rng.random() >= self.fault_probability:
            return Behaviour(runs_for=duration)
        time_to_failure = rng.uniform(*_FAILING_SECONDS)
        return rng.choice(
            (
                Behaviour(runs_for=time_to_failure, exits_with=1),
                Behaviour(runs_for=0.0, exits_with=2),
                Behaviour(runs_for=time_to_failure),
                Behaviour(rejected=True),
                Behaviour(runs_for=duration, hangs_preparing=True),
                Behaviour(runs_for=duration, hangs_starting=True),
                Behaviour(runs_for=duration, temporary_failures=2),
                Behaviour(runs_for=duration, stops_slowly=True),
                Behaviour(runs_for=time_to_failure, exits_with=1, stops_slowly=True),
            )
        )


class Engine:
    """The `Executor` of one simulated host."""

    def __init__(self, node_id: str, workload: Workload, observer: HostObserver) -> None:
        self.address = _ADDRESS
        self.node_id = node_id
        self.workload = workload
        self.processes: dict[str, Process] = {}
        self.on_start: Callable[[api.Task], None] = lambda _: None
        self._observer = observer

    @property
    def running(self) -> list[str]:
        """The IDs of the tasks whose processes are running."""
        return [task_id for task_id, process in self.processes.items() if process.is_running]

    def lose_power(self) -> None:
        """Kill all processes and mark them as lost."""
        for task_id, process in self.processes.items():
            process.lost = True
            self.end(task_id, 137)

    def prepare(self, task: api.Task, dependencies: Dependencies) -> Process:
        if task.spec.container.secrets or task.spec.container.configs:
            coverage.evaluate("given")
        for missing in _find_missing(task.spec.container, dependencies):
            self._observer.report_violation(
                "given", f"task {task.id} is prepared without {missing}"
            )
        process = self.processes[task.id] = Process(task, self.workload.choose_behaviour(task))
        return process

    def start(self, task_id: str) -> None:
        process = self.processes[task_id]
        process.started = True
        self.workload.apply_outage(process)
        self.on_start(process.task)
        self._observer.process_started(self.node_id, task_id)
        behaviour = process.behaviour
        if behaviour.runs_for is not None:
            loop = asyncio.get_running_loop()
            loop.call_later(behaviour.runs_for, self.end_run, process, behaviour.exits_with)

    def end(self, task_id: str, code: int) -> None:
        process = self.processes.get(task_id)
        if process is None or process.exit_code is not None:
            return
        was_running = process.is_running
        process.exit_code = code
        process.ended_at = asyncio.get_running_loop().time()
        process.ended.set()
        if was_running:
            self._observer.process_ended(self.node_id, task_id)

    def reset(self, task: api.Task) -> None:
        self._observer.process_reset(task, self.processes.pop(task.id, None))

    def end_run(self, process: Process, code: int) -> None:
        """End this run of a task, but not a later one."""
        if self.processes.get(process.task.id) is process:
            self.end(process.task.id, code)

    # --- Executor interface

    async def run(self) -> None:
        await asyncio.Event().wait()

    async def describe(self, description: api.NodeDescription) -> None:
        for kind, name in (
            ("Engine", "supervisor"),
            ("Engine", "docker"),
            ("Network", "overlay"),
        ):
            description.engine.plugins.add(type=kind, name=name)
        kinds.describe(description)
        confinement.describe(description, list(confinement.Level), "")

    async def configure(self, node: api.Node) -> None:
        """Ignore node updates."""

    def accepts(self, task: api.Task) -> bool:
        return task.spec.HasField("container")

    def adopt(self, task_ids: Iterable[str]) -> None:
        """Remove the processes of tasks that the agent does not know."""
        known = set(task_ids)
        for task_id in [key for key in self.processes if key not in known]:
            self.end(task_id, 137)
            del self.processes[task_id]

    def controller(
        self,
        task: api.Task,
        dependencies: Dependencies,
        directory: Path,  # noqa: ARG002
    ) -> "TaskController":
        return TaskController(self, task, dependencies)


class TaskController:
    """The controller for one simulated task."""

    def __init__(self, engine: Engine, task: api.Task, dependencies: Dependencies) -> None:
        self._engine = engine
        self._task = task
        self._dependencies = dependencies

    @property
    def _process(self) -> Process:
        process = self._engine.processes.get(self._task.id)
        if process is None:
            raise GoneError(tasks.engine_lost_message(self._task.id))
        return process

    async def update(self, task: api.Task) -> None:
        self._task = task

    async def prepare(self) -> None:
        process = self._engine.processes.get(self._task.id)
        if process is None:
            process = self._engine.prepare(self._task, self._dependencies)
        if process.behaviour.rejected:
            raise RejectedError("no such image")
        if process.behaviour.temporary_failures > 0:
            process.behaviour.temporary_failures -= 1
            raise TemporaryError("temporary failure")
        if process.behaviour.hangs_preparing:
            await self._engine.workload.healed.wait()

    async def start(self) -> None:
        process = self._process
        if process.started:
            raise AlreadyStartedError(f"task {self._task.id} has already been started")
        if process.lost:
            raise GoneError(tasks.engine_lost_message(self._task.id))
        self._engine.start(self._task.id)
        if process.behaviour.hangs_starting:
            await _wait_any(self._engine.workload.healed.wait, process.ended.wait)

    async def wait(self) -> None:
        process = self._process
        await process.ended.wait()
        if process.lost:
            raise GoneError(tasks.engine_lost_message(self._task.id))
        if process.exit_code:
            raise ExitError(process.exit_code)

    async def shutdown(self) -> None:
        process = self._process
        if process.is_running and process.stopped_at is None:
            process.stopped_at = asyncio.get_running_loop().time()
        if process.is_running and process.behaviour.stops_slowly:
            asyncio.get_running_loop().call_later(GRACE_SECONDS, self._engine.end_run, process, 137)
            await process.ended.wait()
        self._engine.end(self._task.id, 0)  # like a program that handles SIGTERM

    async def terminate(self) -> None:
        self._engine.end(self._task.id, 137)

    async def reset(self) -> None:
        self._engine.reset(self._task)

    async def remove(self) -> None:
        self._engine.end(self._task.id, 137)
        self._engine.processes.pop(self._task.id, None)

    async def close(self) -> None:
        """Leave the process running."""

    async def container_status(self) -> api.ContainerStatus:
        process = self._engine.processes.get(self._task.id)
        code = None if process is None else process.exit_code
        return api.ContainerStatus(container_id=self._task.id, exit_code=code or 0)

    async def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:  # noqa: ARG002
        lines: tuple[api.LogMessage, ...] = ()
        for line in lines:
            yield line


def _find_missing(container: api.ContainerSpec, dependencies: Dependencies) -> Iterator[str]:
    """Yield each secret or config that is missing or has the wrong data."""
    for secret in container.secrets:
        base_name = secret.secret_name.partition(".")[0]  # all versions have the same data
        stored_secret = dependencies.secrets.get(secret.secret_id)
        if stored_secret is None or stored_secret.spec.data != base_name.encode():
            yield f"secret {secret.secret_name}"
    for config in container.configs:
        stored_config = dependencies.configs.get(config.config_id)
        if stored_config is None or stored_config.spec.data != config.config_name.encode():
            yield f"config {config.config_name}"


async def _wait_any(*waits: Callable[[], Coroutine[Any, Any, object]]) -> None:
    """Wait until the first of the coroutines finishes."""
    futures = [asyncio.ensure_future(wait()) for wait in waits]
    try:
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for future in futures:
            future.cancel()
