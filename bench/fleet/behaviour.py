"""The task states that a simulated node reports, and their timing."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Final

from swarmd import api

_State = api.TaskState
_BEFORE_RUNNING: Final = (_State.ACCEPTED, _State.PREPARING, _State.STARTING)
_BEFORE_READY: Final = (_State.ACCEPTED, _State.PREPARING)
READY: Final[int] = _State.READY
RUNNING: Final[int] = _State.RUNNING
COMPLETE: Final[int] = _State.COMPLETE

Step = tuple[float, "_State.ValueType"]
"""A delay in seconds after the previous step, and the state to report then."""


@dataclass(frozen=True, slots=True)
class Behaviour:
    """Settings of a simulated node. By default, tasks start immediately and run forever."""

    start_seconds: float = 0.0
    run_seconds: float | None = None
    """The time until a task completes, or None to run forever."""
    failure_rate: float = 0.0
    """The fraction of tasks that fail to start, from 0 to 1."""
    every_state: bool = False
    """Whether to report the states before RUNNING, as real agents do."""
    supports_overlay: bool = False
    """Whether to advertise Docker's overlay driver, so that the manager allocates addresses."""
    hostname: str = "fleet"
    labels: dict[str, str] = field(default_factory=dict)


def plan_steps(task: api.Task, reported: int, behaviour: Behaviour, rng: Random) -> Iterator[Step]:
    """Yield the steps from a task's last `reported` state to its desired state."""
    desired = task.desired_state
    if reported >= COMPLETE:
        return
    if desired > COMPLETE:
        yield 0.0, _State.SHUTDOWN
    elif desired == READY and reported < READY:
        yield from _intermediate_steps(_BEFORE_READY, behaviour)
        yield 0.0, _State.READY
    elif desired > READY and reported < _State.STARTING:
        yield from _intermediate_steps(_BEFORE_RUNNING if reported < READY else (), behaviour)
        yield from _run_steps(behaviour, rng)


def _intermediate_steps(
    states: tuple["_State.ValueType", ...], behaviour: Behaviour
) -> Iterator[Step]:
    if behaviour.every_state:
        yield from ((0.0, state) for state in states)


def _run_steps(behaviour: Behaviour, rng: Random) -> Iterator[Step]:
    if rng.random() < behaviour.failure_rate:
        yield behaviour.start_seconds, _State.FAILED
        return
    yield behaviour.start_seconds, _State.RUNNING
    if behaviour.run_seconds is not None:
        yield behaviour.run_seconds, _State.COMPLETE
