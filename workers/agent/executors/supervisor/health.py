"""Health checks of host processes, with Docker's rules and defaults.

A task is healthy from its first check that passes, and unhealthy after a number of failures in a
row. A failure in the start period counts only once a check has passed.
"""

import enum
from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace
from typing import Final, Protocol

from swarmd import api
from swarmd.api import times
from swarmd.clock import Clock
from workers.agent.executors.supervisor.program import health_command

_INTERVAL: Final = 30.0
_TIMEOUT: Final = 30.0
_RETRIES: Final = 3
_START_INTERVAL: Final = 5.0


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """What to run, and how often; all times in seconds."""

    argv: tuple[str, ...]
    interval: float = _INTERVAL
    timeout: float = _TIMEOUT
    retries: int = _RETRIES
    start_period: float = 0.0
    start_interval: float = _START_INTERVAL


def parse(config: api.HealthConfig) -> HealthCheck | None:
    """The check, if any; raises RejectedError for a test that is not one."""
    command = health_command(config)
    if not command:
        return None
    return HealthCheck(
        argv=command,
        interval=times.seconds(config.interval) or _INTERVAL,
        timeout=times.seconds(config.timeout) or _TIMEOUT,
        retries=config.retries or _RETRIES,
        start_period=times.seconds(config.start_period),
        start_interval=times.seconds(config.start_interval) or _START_INTERVAL,
    )


class HealthState(enum.Enum):
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@dataclass(frozen=True, slots=True)
class Health:
    """Where a task stands."""

    state: HealthState = HealthState.STARTING
    failures: int = 0  # in a row
    output: str = ""  # the end of what the last failed check printed


@dataclass(frozen=True, slots=True)
class Result:
    """How one check went."""

    passed: bool
    output: str = ""


def apply_result(health: Health, check: HealthCheck, result: Result, age: float) -> Health:
    """The health after one more check, which began when the task was `age` seconds old."""
    if result.passed:
        return Health(HealthState.HEALTHY)
    if health.state is HealthState.STARTING and age < check.start_period:
        return replace(health, output=result.output)
    failures = health.failures + 1
    verdict = HealthState.UNHEALTHY if failures >= check.retries else health.state
    return Health(verdict, failures, result.output)


def next_delay(health: Health, check: HealthCheck, age: float) -> float:
    """Seconds until the next check."""
    early = health.state is HealthState.STARTING and age < check.start_period
    return check.start_interval if early else check.interval


class Probe(Protocol):
    async def __call__(self) -> Result:
        """Run the check once."""


async def monitor(
    health: Health, check: HealthCheck, probe: Probe, clock: Clock, started_at: float
) -> AsyncGenerator[Health, None]:
    """The health after each check, until the caller has seen enough; `started_at` is wall time."""
    while True:
        await clock.sleep(next_delay(health, check, clock.now() - started_at))
        age = clock.now() - started_at
        health = apply_result(health, check, await probe(), age)
        yield health
