"""The schedule and verdicts of health checks, with Docker's rules and defaults.

A task becomes healthy when a check passes, and unhealthy after `retries` consecutive failures.
Failures during the start period count only after a check has passed. Unlike in Docker, a starting
task is also probed between its scheduled checks, and those probes can only make it healthy.
"""

import enum
from collections.abc import AsyncGenerator, Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.common.clock import Clock
from swarmd.rules.scheduling.node_problems import ProblemKind
from workers.agent.executors.errors import TemporaryError
from workers.common.reconcile import Failures

_DEFAULT_INTERVAL: Final = 30.0
_DEFAULT_TIMEOUT: Final = 30.0
_DEFAULT_RETRIES: Final = 3
_DEFAULT_START_INTERVAL: Final = 5.0
# The pause between early probes grows with the time since the first: minimum, share, maximum.
_EARLY_BUILT_IN: Final = (0.02, 0.1, 1.0)
_EARLY_COMMAND: Final = (0.1, 0.25, 5.0)
_RETRY_SECONDS: Final = 1.0


@dataclass(frozen=True, slots=True)
class Processes:
    """Where the processes of a running task are."""

    pid: int
    """The main process, or 0 if this node cannot see it."""
    started_at: float = 0.0
    cgroup: Path | None = None
    port: int = 0
    """The port that the node allocated for a host process."""
    task_id: str = ""
    """The task of a host process."""
    container_id: str = ""
    has_own_network: bool = False
    address: str = ""
    """A container's IP address, if this host can reach it there."""


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """A schedule in seconds, and a command unless the check is built in."""

    argv: tuple[str, ...]
    interval: float = _DEFAULT_INTERVAL
    timeout: float = _DEFAULT_TIMEOUT
    retries: int = _DEFAULT_RETRIES
    start_period: float = 0.0
    start_interval: float = _DEFAULT_START_INTERVAL


def schedule(config: api.HealthConfig, argv: tuple[str, ...] = ()) -> HealthCheck:
    """Apply the defaults to a check's settings."""
    return HealthCheck(
        argv=argv,
        interval=times.seconds(config.interval) or _DEFAULT_INTERVAL,
        timeout=times.seconds(config.timeout) or _DEFAULT_TIMEOUT,
        retries=config.retries or _DEFAULT_RETRIES,
        start_period=times.seconds(config.start_period),
        start_interval=times.seconds(config.start_interval) or _DEFAULT_START_INTERVAL,
    )


class HealthState(enum.Enum):
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@dataclass(frozen=True, slots=True)
class Health:
    """The current health of a task."""

    state: HealthState = HealthState.STARTING
    failures: int = 0  # Consecutive failures.
    output: str = ""  # The end of the last failed check's output.

    @property
    def error(self) -> str:
        """The status error of an unhealthy task. Docker Engine's verdicts have no count."""
        cause = (
            f": {self.failures} health checks failed in a row" if self.failures else " container"
        )
        return f"task: unhealthy{cause}: {self.output}".removesuffix(": ")


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of one check."""

    passed: bool
    output: str = ""
    is_advice: bool = False
    """Whether the output names a setting to change, because waiting is unlikely to help."""


def apply_result(health: Health, check: HealthCheck, result: Result, age: float) -> Health:
    """Return the health after a check that started when the task was `age` seconds old."""
    if result.passed:
        return Health(HealthState.HEALTHY)
    if health.state is HealthState.STARTING and age < check.start_period:
        return replace(health, output=result.output)
    failures = health.failures + 1
    state = HealthState.UNHEALTHY if failures >= check.retries else health.state
    return Health(state, failures, result.output)


def next_delay(health: Health, check: HealthCheck, age: float) -> float:
    """Return the number of seconds until the next scheduled check."""
    if health.state is HealthState.UNHEALTHY:  # Replicas that recover together return together.
        return min(check.interval, check.start_interval)
    in_start_period = health.state is HealthState.STARTING and age < check.start_period
    return check.start_interval if in_start_period else check.interval


def early_delay(check: HealthCheck, elapsed: float) -> float:
    """Return the pause before an early probe of a task that has been probed for this long."""
    minimum, share, maximum = _EARLY_COMMAND if check.argv else _EARLY_BUILT_IN
    return min(max(minimum, elapsed * share), maximum)


Probe = Callable[[], Awaitable[Result]]
Updates = AsyncGenerator[Health, None]


async def monitor(
    health: Health, check: HealthCheck, probe: Probe, clock: Clock, started_at: float
) -> Updates:
    """Run checks indefinitely and yield the health after each. `started_at` is a Unix time."""
    began = clock.monotonic()
    start = began - max(0.0, clock.now() - started_at)

    async def passes_before(due: float) -> bool:
        while clock.monotonic() + (delay := early_delay(check, clock.monotonic() - began)) < due:
            await clock.sleep(delay)
            if (await probe()).passed:
                return True
        return False

    while True:
        due = clock.monotonic() + next_delay(health, check, clock.monotonic() - start)
        if health.state is HealthState.STARTING and await passes_before(due):
            health = Health(HealthState.HEALTHY)
        else:
            await clock.sleep(max(0.0, due - clock.monotonic()))
            age = clock.monotonic() - start
            health = apply_result(health, check, await probe(), age)
        yield health


async def probe_until_result(probe: Probe, task: api.Task, clock: Clock) -> Result:
    """Repeat a probe that this node fails to run, which is not a failure of the task."""
    action = f"run the health check of task {tasks.name(task)}"
    with Failures(action, clock, ProblemKind.TASKS) as failures:
        while True:
            try:
                return await probe()
            except TemporaryError as error:
                failures.add(error)
                await clock.sleep(_RETRY_SECONDS)
