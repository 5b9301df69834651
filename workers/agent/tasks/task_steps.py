"""A task's state on the agent, and the table that maps it to the next step.

    ASSIGNED ─▶ ACCEPTED ─▶ PREPARING ─▶ READY ─▶ STARTING ─▶ RUNNING ─▶ COMPLETE
                              prepare()              start()     wait()

A step consists of at most one controller call and the resulting state. A task advances while its
state is below the desired state. States only move forward, except that a local restart returns an
exited task to PREPARING.

A task that has started stops in one sequence, whatever the cause: it gets a `StopReason`, leaves
traffic, receives its signal, and exits. The reason is part of the saved status, so the next agent
continues the sequence, and it decides the final status.
"""

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self, TypeAlias

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason, TaskCondition

State: TypeAlias = api.TaskState.ValueType

VERDICTS: Final = frozenset({StopReason.UNHEALTHY, StopReason.WATCHDOG, StopReason.LOST})
"""The reasons that fail a task, whatever its exit code. The status error has the details."""
_BY_AGENT: Final = VERDICTS | {StopReason.REQUESTED, StopReason.NODE_SHUTDOWN}
"""The reasons for which the agent sends the signal. Otherwise, the engine or lease guard does."""
_PRECEDENCE: Final[Mapping[StopReason | None, int]] = {
    None: 0,
    **dict.fromkeys((StopReason.EXTERNAL, StopReason.EXITED, StopReason.NOT_READY), 1),
    StopReason.RESTART: 2,
    StopReason.LEASE_EXPIRED: 3,
    **dict.fromkeys(_BY_AGENT, 4),
}
_STARTED: Final = frozenset({api.TaskState.STARTING, api.TaskState.RUNNING})


class Call(enum.Enum):
    """What a step does."""

    NOTHING = enum.auto()
    PREPARE = enum.auto()
    START = enum.auto()
    WAIT = enum.auto()
    WAIT_STOPPED = enum.auto()
    SHUTDOWN = enum.auto()
    RESET = enum.auto()
    REMOVE = enum.auto()


@dataclass(frozen=True, slots=True)
class Step:
    """A call, and the state and message to report if it succeeds."""

    call: Call
    state: State
    message: str


@dataclass(frozen=True, slots=True)
class Lifecycle:
    """Everything that a task's next step depends on."""

    observed: State
    assigned: State
    """The desired state in the latest assignment."""
    stop_reason: StopReason | None = None
    is_unassigned: bool = False
    is_frozen: bool = False
    """Whether the task must not start, because its node is shutting down."""
    started_locally: bool = False
    """Whether the agent started or restarted the task without a manager."""
    is_replaceable: bool = False
    """Whether the task was reported as failed, although it is still stopping."""
    is_restart_due: bool = False
    restarts: int = 0
    """The local restarts that count as attempts, including one that is due."""

    @classmethod
    def of(cls, task: api.Task) -> Self:
        """Return the state of a task that was just assigned, or saved by the previous agent."""
        status = task.status
        return cls(
            status.state,
            task.desired_state,
            conditions.stop_reason(status),
            started_locally=status.state in _STARTED and task.desired_state == api.TaskState.READY,
            restarts=conditions.local_restarts(status),
        )

    @property
    def desired(self) -> State:
        """The assigned desired state, adjusted for this node's own decisions."""
        if self.is_unassigned or self.stop_reason is StopReason.NODE_SHUTDOWN:
            return api.TaskState.SHUTDOWN
        return max(self.assigned, api.TaskState.RUNNING) if self.started_locally else self.assigned

    @property
    def should_run(self) -> bool:
        return api.TaskState.READY < self.desired < api.TaskState.SHUTDOWN

    @property
    def is_started(self) -> bool:
        """Whether the task may have processes."""
        return self.observed in _STARTED

    @property
    def has_exited(self) -> bool:
        return is_terminal(self.observed)

    def stop(self, reason: StopReason) -> Self:
        """Add a reason to stop. Once the agent itself stops a task, its reason never changes."""
        if self.has_exited or _PRECEDENCE[reason] <= _PRECEDENCE[self.stop_reason]:
            return self
        return replace(self, stop_reason=reason)

    def assign(self, desired: State) -> Self:
        state = replace(self, assigned=desired)
        return state.stop(StopReason.REQUESTED) if desired >= api.TaskState.SHUTDOWN else state

    def unassign(self) -> Self:
        return replace(self, is_unassigned=True).stop(StopReason.REQUESTED)

    def shut_down_node(self) -> Self:
        """Stop the task for a node shutdown, unless a manager knows that it has not started."""
        is_affected = self.is_started or self.started_locally
        return self.stop(StopReason.NODE_SHUTDOWN) if is_affected else self

    def restart(self, *, is_attempt: bool) -> Self:
        restarts = self.restarts + is_attempt
        return replace(self, is_restart_due=True, started_locally=True, restarts=restarts)

    def reach(self, observed: State) -> Self:
        """Record the result of a step. A state before the current one begins a new run."""
        state = replace(self, observed=observed)
        if observed < self.observed:
            return replace(state, stop_reason=None, is_restart_due=False, started_locally=True)
        return replace(state, stop_reason=None, is_replaceable=False) if state.has_exited else state


_ACCEPT: Final = Step(Call.NOTHING, api.TaskState.ACCEPTED, "accepted")
_SHUTDOWN: Final = Step(Call.SHUTDOWN, api.TaskState.SHUTDOWN, "shutdown")
_WAIT_STOPPED: Final = Step(Call.WAIT_STOPPED, api.TaskState.COMPLETE, "finished")
_RESET: Final = Step(Call.RESET, api.TaskState.PREPARING, "preparing")
_REMOVE: Final = Step(Call.REMOVE, api.TaskState.REMOVE, "removed")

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


class Rule(NamedTuple):
    """A row of the transition table. A step of None waits for the state to change."""

    description: str
    applies: Callable[[Lifecycle], object]
    step: Step | None


RULES: Final = (
    Rule("The agent has a reason to stop it", lambda s: s.stop_reason in _BY_AGENT, _SHUTDOWN),
    Rule("It has stopped, and is no longer assigned", lambda s: s.is_unassigned, _REMOVE),
    Rule("An operator has restarted it", lambda s: s.stop_reason is StopReason.RESTART, _RESET),
    Rule("Its engine or the lease guard is stopping it", lambda s: s.stop_reason, _WAIT_STOPPED),
    Rule("Its node is shutting down", lambda s: s.is_frozen and not s.is_started, None),
    Rule("A local restart is due", lambda s: s.is_restart_due and s.should_run, _RESET),
    Rule("It may not start yet", lambda s: s.observed >= s.desired and not s.should_run, None),
)
"""The first rule that applies decides. If none does, the task advances through STEPS."""


def next_step(state: Lifecycle) -> Step | None:
    """Return the next step, or None if there is nothing to do until the state changes."""
    return next((rule.step for rule in RULES if rule.applies(state)), STEPS.get(state.observed))


def is_terminal(observed: State) -> bool:
    """Return whether the state is final."""
    return observed >= api.TaskState.COMPLETE


def after_failure(observed: State) -> State:
    """Return the final state for a task whose step failed in the `observed` state."""
    return api.TaskState.REJECTED if observed < api.TaskState.STARTING else api.TaskState.FAILED


def apply_stop_reason(
    status: api.TaskStatus, reason: StopReason, task: api.Task, verdict: str
) -> None:
    """Change a new status of a stopping task. `verdict` is the error saved with the reason."""
    if not is_terminal(status.state):
        conditions.set_stop_reason(status, reason)
        status.err = verdict if reason in VERDICTS else status.err
    elif reason in VERDICTS:
        status.state, status.err = api.TaskState.FAILED, verdict
        code = status.container.exit_code
        if code and not tasks.is_host_process(task):  # as in Docker Swarm
            status.err = verdict.replace("task: ", f"task: non-zero exit ({code}): ", 1)
    elif reason is StopReason.NODE_SHUTDOWN:
        tasks.mark_stopped_by_shutdown(status, task.id)
    elif reason is StopReason.LEASE_EXPIRED and not TaskCondition.ENGINE_LOST.holds(status):
        tasks.mark_lease_expired(status)
