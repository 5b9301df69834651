"""A task's assignment, state and status, which only change together."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common import masking
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes
from swarmd.common.logs import fields, get_logger
from swarmd.common.text import strip_colors
from swarmd.rules.lifecycle import reloads
from swarmd.rules.replicas import _observations
from workers.agent.tasks import task_steps
from workers.agent.tasks.task_steps import Lifecycle

log = get_logger(__name__)

SecretValues = Callable[[api.Task], Sequence[str] | None]
HOST: Final = "host"
"""What a task was lost with, if its host went down."""
_MAX_LOCAL_EXITS: Final = 5  # of each final state, so that exits with 0 displace no crash
_MAX_EXIT_CHARS: Final = 300


class MissedEnd(NamedTuple):
    """What is known about a run that ended while no agent was watching."""

    alive_at: float
    is_boot: bool = False
    """Whether the run ended with its host."""
    is_planned: bool = False
    """Whether `swarmd stop --tasks` ended it."""


class TaskRecord(Changes):
    """The agent's knowledge of one task. It calls `on_status` after each new status."""

    def __init__(
        self,
        task: api.Task,
        on_status: Callable[[], None],
        clock: Clock,
        secret_values: SecretValues,
    ) -> None:
        super().__init__()
        self.task = task
        self.status = task.status
        self.state = Lifecycle.of(task)
        self.uptime = 0.0
        self.missed_end: MissedEnd | None = None
        self._on_status = on_status
        self._clock = clock
        self._secret_values = secret_values
        age = max(0.0, clock.now() - times.seconds(task.status.timestamp))
        self._status_at = clock.monotonic() - age

    @property
    def status_age(self) -> float:
        return self._clock.monotonic() - self._status_at

    def snapshot(self) -> api.Task:
        """Return a copy of the task with its newest status."""
        task = api.Task()
        task.CopyFrom(self.task)
        task.status.CopyFrom(self.status)
        return task

    def mask(self, error: str) -> str:
        """Hide credentials in an error, and the task's variables in any output that it quotes."""
        cause, output = conditions.split_output(strip_colors(error))
        if output and (values := self._secret_values(self.task)) is not None:
            output = masking.replace_values(output, dict.fromkeys(values, masking.MASK))
            cause += masking.hide_values(output, self.task.spec.container.env)
        return masking.hide_credentials(cause)

    def change(self, state: Lifecycle, verdict: str = "") -> None:
        """Replace the state. A new stop reason becomes part of the status."""
        before, self.state = self.state, state
        if state.stop_reason is not before.stop_reason and state.is_started:
            self._publish(self._build(state.observed, "", "", verdict=verdict))
        self.notify()

    def stop(self, reason: StopReason, verdict: str = "") -> None:
        """Begin the stop sequence, unless it has begun for a reason that takes precedence."""
        if (state := self.state.stop(reason)) != self.state:
            verdict = self.mask(verdict)
            log.info("task is stopping", extra=self.fields(reason=verdict or reason.value))
            self.change(state, verdict)

    def annotate(self, message: str, err: str) -> None:
        """Change the text of the status. A running task keeps the time since which it has run."""
        self._publish(self._build(self.status.state, message, err))

    def observe(self, observed: api.TaskStatus) -> None:
        """Add observations, which change neither the state nor its time."""
        status = api.TaskStatus()
        status.CopyFrom(self.status)
        _observations.merge(status, observed)
        if status != self.status:
            self.status = status
            self._on_status()

    def advance(
        self, state: task_steps.State, message: str, details: api.TaskStatus | None = None
    ) -> None:
        """Record the result of a step. `details` may have an error, a container and ports."""
        if state < self.status.state:  # a new run
            last, self.status = self.status, api.TaskStatus(local_exits=self._list_exits())
            _observations.merge(self.status, last)
            self.state = self.state.reach(state)
        if task_steps.is_terminal(state):
            self.uptime = self.status_age if self.state.is_started else 0.0
        status = self._build(state, message, details.err if details else "", details)
        self.state = self.state.reach(status.state)
        at = 0.0
        if self.missed_end and task_steps.is_terminal(state):
            at, self.missed_end = self._date_missed_end(status, self.missed_end, details), None
        self._publish(status, at)
        self.notify()

    def _date_missed_end(
        self, status: api.TaskStatus, missed: MissedEnd, details: api.TaskStatus | None
    ) -> float:
        """Return when the run ended, and correct the status if it was not lost with its engine."""
        if TaskCondition.ENGINE_LOST.holds(status):
            if missed.is_planned:
                tasks.mark_stopped_by_shutdown(status, self.task.id)
            elif missed.is_boot:
                status.err = tasks.engine_lost_message(self.task.id, HOST)
            at = missed.alive_at
        else:
            at = (times.seconds(details.timestamp) if details else 0.0) or self._clock.now()
        at = min(max(at, times.seconds(self.status.timestamp)), self._clock.now())
        self.uptime = max(0.0, self.uptime - (self._clock.now() - at))
        return at

    def _list_exits(self) -> list[api.TaskStatus.Exit]:
        """Return the exits that a manager may not have seen, including the one that just ended."""
        status, exits = self.status, list(self.status.local_exits)
        if not task_steps.is_terminal(status.state):  # An operator has restarted it.
            return exits
        same = [item for item in exits if item.state == status.state]
        if len(same) >= _MAX_LOCAL_EXITS:
            exits.remove(same[0])
        last = api.TaskStatus.Exit(
            at=times.seconds(status.timestamp),
            state=status.state,
            message=status.message,
            err=status.err[:_MAX_EXIT_CHARS],
            uptime_seconds=self.uptime,
        )
        return [*exits, last]

    def expected_failure(self) -> api.TaskStatus:
        """Return the status that a task with a verdict will end with, without its exit code."""
        status = self._build(api.TaskState.FAILED, "", "")
        status.timestamp.CopyFrom(times.timestamp(self._clock.now()))
        return status

    def fields(self, **pairs: object) -> dict[str, dict[str, object]]:
        """Return the fields of a log entry about the task."""
        state = tasks.state_name(self.status.state)
        return fields(task=tasks.name(self.task), state=state, **pairs)

    def _build(
        self,
        state: task_steps.State,
        message: str,
        err: str,
        details: api.TaskStatus | None = None,
        *,
        verdict: str = "",
    ) -> api.TaskStatus:
        status = api.TaskStatus()
        status.CopyFrom(self.status)
        status.state, status.message, status.err = state, message, err
        for name in ("container", "port_status"):
            if details and details.HasField(name):
                getattr(status, name).CopyFrom(getattr(details, name))
        if reason := self.state.stop_reason:
            if state == api.TaskState.FAILED or reason in task_steps.VERDICTS:
                status.message = self._message_before_stop()
            task_steps.apply_stop_reason(status, reason, self.task, verdict or self.status.err)
        if self.state.restarts:
            conditions.set_local_restarts(status, self.state.restarts)
        return status

    def _message_before_stop(self) -> str:
        if self.status.state < api.TaskState.RUNNING:
            return "starting"
        was_reloaded = TaskLabel.RELOAD.is_set(self.task)
        return reloads.acknowledgement(self.task) if was_reloaded else "started"

    def _publish(self, status: api.TaskStatus, at: float = 0.0) -> None:
        if status == self.status:
            return
        keeps_time = status.state == api.TaskState.RUNNING or self.state.stop_reason
        if status.state != self.status.state or not keeps_time:
            self._status_at = self._clock.monotonic()
            status.timestamp.CopyFrom(times.timestamp(at or self._clock.now()))
        log.debug("task state", extra=self.fields(now=tasks.state_name(status.state)))
        self.status = status
        self._on_status()
