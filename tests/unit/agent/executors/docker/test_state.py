"""Tests for parsing container states and exit errors."""

from typing import Any

import pytest

from workers.agent.executors.docker import state
from workers.agent.executors.errors import ExitError


def inspect_response(**changes: Any) -> dict[str, Any]:
    defaults = {"Status": "running", "Pid": 7, "ExitCode": 0, "Error": "", "OOMKilled": False}
    return {"Id": "abc", "State": defaults | changes, "Config": {"Tty": False}}


def test_inspect_response_is_parsed() -> None:
    health = {"Status": "unhealthy", "Log": [{"Output": "old"}, {"Output": "no\n"}]}
    parsed = state.read(inspect_response(Health=health))
    assert ("abc", 7, "unhealthy", "no", False) == (
        parsed.id,
        parsed.pid,
        parsed.health,
        parsed.health_output,
        parsed.has_exited,
    )


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"ExitCode": 2}, "task: non-zero exit (2)"),
        (
            {"ExitCode": 137, "OOMKilled": True},
            "task: non-zero exit (137): out of memory: it reached its memory limit",
        ),
        ({"ExitCode": 128, "Error": "no disk"}, "task: non-zero exit (128): no disk"),
    ],
)
def test_exit_error_includes_the_cause(changes: dict[str, Any], message: str) -> None:
    error = state.exit_error(state.read(inspect_response(Status="exited", **changes)))
    assert isinstance(error, ExitError)
    assert (changes["ExitCode"], message) == (error.code, str(error))


@pytest.mark.parametrize(
    ("streak", "retries", "health"),
    [(0, 0, "starting"), (2, 0, "starting"), (3, 0, "unhealthy"), (1, 1, "unhealthy")],
)
def test_unhealthy_requires_enough_failed_checks(streak: int, retries: int, health: str) -> None:
    """Docker also reports "unhealthy" after a pause, until the next check passes."""
    response = inspect_response(Health={"Status": "unhealthy", "FailingStreak": streak})
    response["Config"]["Healthcheck"] = {"Retries": retries}
    assert health == state.read(response).health


def test_zero_exit_is_not_an_error() -> None:
    assert state.exit_error(state.read(inspect_response(Status="exited"))) is None
