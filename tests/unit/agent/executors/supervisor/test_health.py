"""Tests for health states and check scheduling."""

import asyncio
from contextlib import aclosing

import pytest

from swarmd import api
from swarmd.api import times
from tests.fakes.clock import FakeClock
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.health import (
    Health,
    HealthCheck,
    HealthState,
    Result,
    apply_result,
    monitor,
    next_delay,
    parse,
)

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
    check = parse(api.HealthConfig(test=test))
    assert HealthCheck(argv, interval=30, timeout=30, retries=3, start_interval=5) == check


@pytest.mark.parametrize("test", [[], ["NONE"]])
def test_empty_or_none_disables_the_check(test: list[str]) -> None:
    assert parse(api.HealthConfig(test=test)) is None


@pytest.mark.parametrize("test", [["CMD"], ["CMD-SHELL"], ["CMD-SHELL", "a", "b"], ["curl"]])
def test_invalid_test_is_rejected(test: list[str]) -> None:
    with pytest.raises(RejectedError, match=r"^healthcheck: "):
        parse(api.HealthConfig(test=test))


def test_config_overrides_defaults() -> None:
    config = api.HealthConfig(test=["CMD", "x"], retries=7, interval=times.duration(0.5))
    check = parse(config)
    assert check is not None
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


async def test_start_period_is_based_on_when_the_check_began() -> None:
    clock = FakeClock()

    async def hang() -> Result:
        await clock.sleep(600)
        return FAILED

    async with aclosing(monitor(Health(), CHECK, hang, clock, clock.now())) as updates:
        first = asyncio.create_task(anext(updates))
        for seconds in (5, 600):
            await clock.wait_sleepers()
            clock.advance(seconds=seconds)
        assert Health(HealthState.STARTING, 0, "no") == await first


async def test_checks_run_on_schedule() -> None:
    clock = FakeClock()
    results = [FAILED, PASSED, FAILED, FAILED]
    states = []

    async def probe() -> Result:
        return results.pop(0)

    async def watch() -> None:
        async with aclosing(monitor(Health(), CHECK, probe, clock, clock.now())) as updates:
            async for health in updates:
                states.append((round(clock.monotonic()), health.state))
                if health.state is HealthState.UNHEALTHY:
                    return

    watching = asyncio.create_task(watch())
    for _ in range(14):
        await clock.wait_sleepers()
        clock.advance(seconds=5)
        await asyncio.sleep(0)
    await watching
    expected = [(5, "starting"), (10, "healthy"), (40, "healthy"), (70, "unhealthy")]
    assert expected == [(second, state.value) for second, state in states]
