"""Tests for health states and check scheduling."""

from contextlib import aclosing
from dataclasses import replace

import pytest

from swarmd import api
from swarmd.api import times
from tests.fakes.clock import FakeClock
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.health import (
    Health,
    HealthCheck,
    HealthState,
    Result,
    apply_result,
    monitor,
    next_delay,
    schedule,
)
from workers.agent.executors.supervisor.program import health_command

CHECK = HealthCheck(("true",), interval=30, retries=2, start_period=60, start_interval=5)
PASSED, FAILED = Result(passed=True), Result(passed=False, output="no")
HEALTHY = Health(HealthState.HEALTHY)


@pytest.mark.parametrize(
    ("test", "argv"),
    [
        (["CMD", "curl", "-f", "x"], ("curl", "-f", "x")),
        (["CMD-SHELL", "curl x || exit 1"], ("/bin/sh", "-c", "curl x || exit 1")),
    ],
)
def test_cmd_and_cmd_shell_are_parsed(test: list[str], argv: tuple[str, ...]) -> None:
    config = api.HealthConfig(test=test)
    check = schedule(config, health_command(config))
    assert HealthCheck(argv, interval=30, timeout=30, retries=3, start_interval=5) == check


@pytest.mark.parametrize("test", [[], ["NONE"]])
def test_empty_or_none_disables_the_check(test: list[str]) -> None:
    assert not health_command(api.HealthConfig(test=test))


@pytest.mark.parametrize("test", [["CMD"], ["CMD-SHELL"], ["CMD-SHELL", "a", "b"], ["curl"]])
def test_invalid_test_is_rejected(test: list[str]) -> None:
    with pytest.raises(RejectedError, match=r"^healthcheck: "):
        health_command(api.HealthConfig(test=test))


def test_config_overrides_defaults() -> None:
    config = api.HealthConfig(test=["CMD", "x"], retries=7, interval=times.duration(0.5))
    check = schedule(config)
    assert (7, 0.5) == (check.retries, check.interval)


def test_first_success_is_healthy() -> None:
    assert HEALTHY == apply_result(Health(failures=1), CHECK, PASSED, age=5)


def test_failure_in_the_start_period_is_not_counted() -> None:
    assert Health(HealthState.STARTING, 0, "no") == apply_result(Health(), CHECK, FAILED, age=59)


def test_failure_after_a_success_counts_in_the_start_period() -> None:
    assert Health(HealthState.HEALTHY, 1, "no") == apply_result(HEALTHY, CHECK, FAILED, age=10)


def test_consecutive_failures_are_unhealthy() -> None:
    once = apply_result(HEALTHY, CHECK, FAILED, age=100)
    assert Health(HealthState.UNHEALTHY, 2, "no") == apply_result(once, CHECK, FAILED, age=130)


def test_success_resets_the_failure_count() -> None:
    once = apply_result(HEALTHY, CHECK, FAILED, age=100)
    assert HEALTHY == apply_result(once, CHECK, PASSED, age=130)


@pytest.mark.parametrize(
    ("health", "age", "seconds"), [(Health(), 10, 5), (Health(), 60, 30), (HEALTHY, 10, 30)]
)
def test_start_interval_applies_only_while_starting(
    health: Health, age: float, seconds: float
) -> None:
    assert seconds == next_delay(health, CHECK, age)


class SkippingClock(FakeClock):
    async def sleep(self, seconds: float) -> None:
        self.advance(seconds=seconds)


async def first_change(check, passes, health=None, probe_seconds=lambda _: 0.0):
    """Return the first new state, its time, and the number of probes until then."""
    clock, probes, health = SkippingClock(), [], health or Health()

    async def probe() -> Result:
        probes.append(clock.monotonic())
        await clock.sleep(probe_seconds(probes[-1]))
        return Result(passes(probes[-1]))

    async with aclosing(monitor(health, check, probe, clock, clock.now())) as updates:
        while (current := await anext(updates)).state is health.state:
            pass
    return current.state.value, round(clock.monotonic(), 3), len(probes)


async def test_start_period_is_based_on_when_the_check_began() -> None:
    check = replace(CHECK, retries=1, start_interval=0.1)
    result = await first_change(check, lambda _: False, probe_seconds=lambda at: 600 * (at < 1))
    assert ("unhealthy", 630.1) == result[:2]


async def test_checks_run_on_schedule() -> None:
    assert ("unhealthy", 60, 2) == await first_change(CHECK, lambda _: False, HEALTHY)


@pytest.mark.parametrize("ready_at", [0, 0.3, 4, 45, 89.9])
@pytest.mark.parametrize("argv", [(), ("true",)])
async def test_starting_task_is_healthy_soon_after_it_is_ready(argv, ready_at) -> None:
    state, seconds, _ = await first_change(HealthCheck(argv), lambda at: at >= ready_at)
    assert "healthy" == state
    assert seconds <= min(ready_at * 1.25 + 0.1, ready_at + 5)


@pytest.mark.parametrize(("check", "seconds"), [(HealthCheck(("true",)), 90), (CHECK, 90)])
async def test_early_probes_do_not_count(check, seconds) -> None:
    *verdict, probes = await first_change(check, lambda _: False)
    assert ["unhealthy", seconds] == verdict
    assert probes < 45


async def test_withdrawn_task_is_checked_at_the_start_interval() -> None:
    unhealthy = Health(HealthState.UNHEALTHY)
    assert ("healthy", 15, 3) == await first_change(CHECK, lambda at: at > 12, unhealthy)
