"""The processes of a simulated host, which survive an agent restart but not a power loss.

Each task gets a random behaviour when it is prepared. It may run indefinitely, exit, be rejected,
hang while preparing or starting, fail temporarily, or use its whole grace period to stop.
"""

import asyncio
import itertools
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import cached_property
from random import Random
from typing import Final, Protocol

from swarmd import api
from swarmd.rules.networking import endpoints
from swarmd.rules.runtime import secret_env
from workers.simulation import coverage

GRACE_SECONDS: Final = 10.0
BAD_RELEASE: Final = "RELEASE=bad"
"""The environment entry of a release whose tasks fail until the faults are repaired."""
SLOW_JOB: Final = "JOB=slow"
"""The environment entry of a job that takes ten times as long."""
ONE_SHOT: Final = "SERVICE=one-shot"
"""The environment entry of a service that exits like a job."""
_JOB_SECONDS: Final = (0.2, 4.0)
_FAILING_SECONDS: Final = (0.0, 20.0)
_BROKEN_EXIT_CODE: Final = 3
"""The exit code of every task of a broken service."""
_PROBE_SECONDS: Final = 0.01
PORT: Final = 80
KILLED: Final = 137
FIRST_PID: Final = 1 << 23
"""Above the kernel's limit, so that no real process has a simulated PID."""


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
    stop_seconds: float = 0.0
    """The time from the stop signal to an exit with status 0."""


@dataclass(eq=False)
class Process:
    """The state of a task's process on its host."""

    task: api.Task
    behaviour: Behaviour
    pid: int = 0
    port: int = PORT
    started: bool = False
    is_hung: bool = False
    """Whether it has stopped responding to requests and health checks."""
    failed_checks: int = 0
    """The number of consecutive failures."""
    exit_code: int | None = None
    lost: bool = False
    is_from_earlier_boot: bool = False
    stopped_at: float | None = None
    """When the running process received its stop signal."""
    ended_at: float = 0.0
    on_exit: Callable[[], None] = lambda: None

    def __str__(self) -> str:
        return f"task {self.task.id[:6]} of {self.task.service_annotations.name}"

    @cached_property
    def addresses(self) -> dict[str, str]:
        """Its address on each network, by network ID."""
        return endpoints.addresses(self.task.networks)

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
        self.unhealthy: set[str] = set()
        """The IDs of services whose tasks all fail their health checks."""
        self.hung_paths: dict[str, asyncio.Event] = {}
        """The directories that do not respond on any host, until their event is set."""
        self.healed = asyncio.Event()

    def apply_outage(self, process: Process) -> None:
        """Make a starting process fail if its service is broken now, whenever it was prepared."""
        is_bad = BAD_RELEASE in process.task.spec.container.env and not self.healed.is_set()
        if is_bad or process.task.service_id in self.broken:
            seconds = self._rng.uniform(0, 1)
            process.behaviour = Behaviour(runs_for=seconds, exits_with=_BROKEN_EXIT_CODE)

    def choose_behaviour(self, task: api.Task) -> Behaviour:
        rng = self._rng
        exits = task.HasField("job_iteration") or ONE_SHOT in task.spec.container.env
        duration = rng.uniform(*_JOB_SECONDS) if exits else None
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
    """The processes of one simulated host."""

    def __init__(self, node_id: str, workload: Workload, observer: HostObserver) -> None:
        self.node_id = node_id
        self.workload = workload
        self.tasks: dict[str, api.Task] = {}
        self.processes: dict[str, Process] = {}
        """The latest run of each task."""
        self.credentials: dict[str, dict[str, bytes]] = {}
        """The secrets and configs of each task, by file name."""
        self.on_stop: list[Callable[[Process], None]] = []
        self.on_start: Callable[[api.Task], None] = lambda _: None
        self.on_change: Callable[[Process], None] = lambda _: None
        """Called after a process has started or exited."""
        self.started: list[Process] = []
        """All processes since the host booted."""
        self._observer = observer
        self._pids = itertools.count(FIRST_PID + 1)
        self._by_pid: dict[int, Process] = {}

    @property
    def running(self) -> list[str]:
        """The IDs of the tasks whose processes are running."""
        return [process.task.id for process in self._by_pid.values()]

    @property
    def alive(self) -> Collection[Process]:
        return self._by_pid.values()

    def find(self, pid: int) -> Process | None:
        """Return a running process."""
        return self._by_pid.get(pid)

    def lose_processes(self) -> None:
        """Kill all processes and mark them as lost."""
        for process in self.processes.values():
            process.lost = True
            self.end_run(process, KILLED)

    def reboot(self) -> None:
        while self.started:
            self.started.pop().is_from_earlier_boot = True

    def prepare(self, task_id: str) -> Process:
        """Return the task's next run."""
        process, task = self.processes.get(task_id), self.tasks[task_id]
        if process is None or process.exit_code is not None:
            process = self.processes[task_id] = Process(task, self.workload.choose_behaviour(task))
        return process

    def start(self, process: Process) -> None:
        task = process.task
        for missing in _find_missing(task.spec.container, self.credentials.get(task.id, {})):
            self._observer.report_violation("given", f"task {task.id} starts without {missing}")
        process.started, process.pid = True, next(self._pids)
        self.processes[task.id] = self._by_pid[process.pid] = process
        self.started.append(process)
        self.workload.apply_outage(process)
        self.on_start(task)
        self.on_change(process)
        self._observer.process_started(self.node_id, task.id)
        behaviour = process.behaviour
        if behaviour.runs_for is not None:
            loop = asyncio.get_running_loop()
            loop.call_later(behaviour.runs_for, self.end_run, process, behaviour.exits_with)

    def stop(self, process: Process, grace_seconds: float) -> None:
        """Send the stop signal, and kill the process after its grace period."""
        loop = asyncio.get_running_loop()
        process.stopped_at = loop.time()
        for observe in self.on_stop:
            observe(process)
        loop.call_later(grace_seconds, self.end_run, process, KILLED)
        if not process.behaviour.stops_slowly:
            loop.call_later(process.behaviour.stop_seconds, self.end_run, process, 0)

    async def probe(self, task_id: str, seconds: float) -> bool | None:
        """Return whether a health check passes, or None if it times out."""
        process = self.processes.get(task_id)
        if process is None or not process.is_running:
            return False
        passed = None if process.is_hung else process.task.service_id not in self.workload.unhealthy
        await asyncio.sleep(seconds if passed is None else _PROBE_SECONDS)
        process.failed_checks = 0 if passed else process.failed_checks + 1
        return passed

    def end(self, task_id: str, code: int) -> None:
        if process := self.processes.get(task_id):
            self.end_run(process, code)

    def end_run(self, process: Process, code: int) -> None:
        """End this run of a task, but not a later one."""
        if process.exit_code is not None:
            return
        process.exit_code = code
        process.ended_at = asyncio.get_running_loop().time()
        self.credentials.pop(process.task.id, None)
        process.on_exit()
        if self._by_pid.pop(process.pid, None):
            self.on_change(process)
            self._observer.process_ended(self.node_id, process.task.id)

    def reset(self, task: api.Task) -> None:
        """Record that the agent will run the task again."""
        self._observer.process_reset(task, self.processes.pop(task.id, None))


def _find_missing(container: api.ContainerSpec, files: dict[str, bytes]) -> Iterator[str]:
    """Yield each secret or config that is missing or has the wrong data."""
    if container.secrets or container.configs:
        coverage.evaluate("given")
    for secret in secret_env.file_references(container):
        base_name = secret.secret_name.partition(".")[0]  # all versions have the same data
        if files.get(secret.file.name) != base_name.encode():
            yield f"secret {secret.secret_name}"
    for config in container.configs:
        if files.get(config.file.name) != config.config_name.encode():
            yield f"config {config.config_name}"
