"""The task state machine, which maps the observed and desired states to the next step.

    ASSIGNED ─▶ ACCEPTED ─▶ PREPARING ─▶ READY ─▶ STARTING ─▶ RUNNING ─▶ COMPLETE
                              prepare()              start()     wait()

A step consists of at most one controller call and the resulting state. A task advances while its
state is below the desired state. The calls for PREPARING, STARTING and RUNNING are made even at the
desired state. A desired state of SHUTDOWN or REMOVE stops any unfinished task; the agent reports
SHUTDOWN for both.

A failed step leaves the task REJECTED if it had not reached STARTING, and FAILED otherwise. States
only move forward, except that a local restart returns an exited task to PREPARING.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

from swarmd import api

State: TypeAlias = api.TaskState.ValueType


class Call(enum.Enum):
    """The controller method that a step calls."""

    NOTHING = enum.auto()
    PREPARE = enum.auto()
    START = enum.auto()
    WAIT = enum.auto()
    SHUTDOWN = enum.auto()
    RESET = enum.auto()


@dataclass(frozen=True, slots=True)
class Step:
    """A controller call, and the state and message to report if it succeeds."""

    call: Call
    state: State
    message: str


_ACCEPT: Final = Step(Call.NOTHING, api.TaskState.ACCEPTED, "accepted")
_SHUTDOWN: Final = Step(Call.SHUTDOWN, api.TaskState.SHUTDOWN, "shutdown")
RESTART: Final = Step(Call.RESET, api.TaskState.PREPARING, "preparing")

STEPS: Final[Mapping[State, Step]] = {
    api.TaskState.NEW: _ACCEPT,
    api.TaskState.PENDING: _ACCEPT,
    api.TaskState.ASSIGNED: _ACCEPT,
    api.TaskState.ACCEPTED: Step(Call.NOTHING, api.TaskState.PREPARING, "preparing"),
    api.TaskState.PREPARING: Step(Call.PREPARE, api.TaskState.READY, "prepared"),
    api.TaskState.READY: Step(Call.NOTHING, api.TaskState.STARTING, "starting"),
    api.TaskState.STARTING: Step(Call.START, api.TaskState.RUNNING, "started"),
    api.TaskState.RUNNING: Step(Call.WAIT, api.TaskState.COMPLETE, "finished"),
}


def next_step(observed: State, desired: State) -> Step | None:
    """Return the next step, or None if there is nothing to do until the desired state changes."""
    if desired >= api.TaskState.SHUTDOWN:
        return None if is_terminal(observed) else _SHUTDOWN
    step = STEPS.get(observed)
    if step is None or observed > desired:
        return None
    if observed == desired and step.call is Call.NOTHING:
        return None
    return step


def is_terminal(observed: State) -> bool:
    """Return whether the state is final."""
    return observed >= api.TaskState.COMPLETE


def after_failure(observed: State) -> State:
    """Return the final state for a task whose step failed in the `observed` state."""
    if is_terminal(observed):
        return observed
    if observed < api.TaskState.STARTING:
        return api.TaskState.REJECTED
    return api.TaskState.FAILED
