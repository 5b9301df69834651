"""Health checks for host processes, with Docker's rules and defaults.

A task becomes healthy when a check passes, and unhealthy after `retries` consecutive failures.
Failures during the start period count only after a check has passed.
"""

import enum
from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace
from typing import Final, Protocol

from swarmd import api
from swarmd.api import times
from swarmd.clock import Clock
from workers.agent.executors.supervisor.program import health_command

_DEFAULT_INTERVAL: Final = 30.0
_DEFAULT_TIMEOUT: Final = 30.0
_DEFAULT_RETRIES: Final = 3
_DEFAULT_START_INTERVAL: Final = 5.0


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """A health check command and its schedule. All times are in seconds."""

    argv: tuple[str, ...]
    interval: float = _DEFAULT_INTERVAL
    timeout: float = _DEFAULT_TIMEOUT
    retries: int = _DEFAULT_RETRIES
    start_period: float = 0.0
    start_interval: float = _DEFAULT_START_INTERVAL


def parse(config: api.HealthConfig) -> HealthCheck | None:
    """Return the configured check, if any. Raise RejectedError if its test is invalid."""
    command = health_command(config)
    if not command:
        return None
    return HealthCheck(
        argv=command,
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


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of one check."""

    passed: bool
    output: str = ""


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
    """Return the number of seconds until the next check."""
    in_start_period = health.state is HealthState.STARTING and age < check.start_period
    return check.start_interval if in_start_period else check.interval


class Probe(Protocol):
    async def __call__(self) -> Result:
        """Run the check once."""


async def monitor(
    health: Health, check: HealthCheck, probe: Probe, clock: Clock, started_at: float
) -> AsyncGenerator[Health, None]:
    """Run checks indefinitely and yield the health after each. `started_at` is a Unix time."""
    start = clock.monotonic() - max(0.0, clock.now() - started_at)
    while True:
        await clock.sleep(next_delay(health, check, clock.monotonic() - start))
        age = clock.monotonic() - start
        health = apply_result(health, check, await probe(), age)
        yield health
