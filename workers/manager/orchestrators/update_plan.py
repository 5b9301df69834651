"""Planning for rolling updates and rollbacks.

A slot is dirty until it gets a task with the new spec, in progress until that task runs or exits,
and settled after that. The next dirty slot is updated when the update delay has passed. These
states are derived from the tasks, so a new leader can continue an update.

The first batch of an update is monitored before the others follow. A bad version then affects only
that batch, and the remaining ones proceed at full speed. A routine restart shortens its last watch.

A task failure counts against the update if it occurs during startup, the monitor period or the
update delay. A task that stops with its node or engine shows nothing about the release, so its
replacement is judged instead.

TRANSITIONS lists all automatic status changes; only a user can leave other states.
"""

import ctypes
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import pairwise
from typing import Final

from swarmd import api
from swarmd.api import conditions, nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition, UpdateCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.api.tasks import Impairment
from swarmd.rules import defaults
from swarmd.rules.lifecycle import moves, node_loss, reloads, task_restarts
from swarmd.rules.releases import restart_watch
from swarmd.rules.replicas import failures, overlap, traits
from swarmd.rules.settings import options
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.common.slots import Key, Slot
from workers.manager.orchestrators.new_task import belongs_to_update
from workers.manager.orchestrators.replica_restarts import restart_policy

NodeLookup = Callable[[str], api.Node | None]
UpdateState = api.UpdateStatus.UpdateState
Action = api.UpdateConfig.FailureAction


class Event(Enum):
    """An input to the update status state machine."""

    STARTED = auto()
    DONE = auto()
    FAILED = auto()
    ROLLBACK_REQUIRED = auto()  # failed with the failure action "rollback"


TRANSITIONS: Final[Mapping[UpdateState.ValueType, Mapping[Event, UpdateState.ValueType]]] = {
    UpdateState.UNKNOWN: {
        Event.STARTED: UpdateState.UPDATING,
        Event.FAILED: UpdateState.PAUSED,
        Event.ROLLBACK_REQUIRED: UpdateState.ROLLBACK_STARTED,
    },
    UpdateState.UPDATING: {
        Event.DONE: UpdateState.COMPLETED,
        Event.FAILED: UpdateState.PAUSED,
        Event.ROLLBACK_REQUIRED: UpdateState.ROLLBACK_STARTED,
    },
    UpdateState.ROLLBACK_STARTED: {
        Event.DONE: UpdateState.ROLLBACK_COMPLETED,
        Event.FAILED: UpdateState.ROLLBACK_PAUSED,
        Event.ROLLBACK_REQUIRED: UpdateState.ROLLBACK_PAUSED,  # a rollback is never rolled back
    },
}
_MESSAGES: Final = {
    UpdateState.UPDATING: "update in progress",
    UpdateState.COMPLETED: "update completed",
    UpdateState.PAUSED: "update paused",
    UpdateState.ROLLBACK_STARTED: "update rolled back",
    UpdateState.ROLLBACK_COMPLETED: "rollback completed",
    UpdateState.ROLLBACK_PAUSED: "rollback paused",
}
_REPORT_SECONDS: Final = 2.0  # for an agent to report its exits after it has connected
_OUTAGE_SECONDS: Final = 30.0  # by which a restart of the manager can delay that report
_IN_TRANSITION: Final = (api.NodeStatus.State.UNKNOWN, api.NodeStatus.State.DISCONNECTED)
_FAILURES: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})


@dataclass(frozen=True, slots=True)
class Verdict:
    """A new update status for the service."""

    state: UpdateState.ValueType
    message: str

    @property
    def rolls_back(self) -> bool:
        """Whether the previous spec must be restored as well."""
        return self.state == UpdateState.ROLLBACK_STARTED


@dataclass(slots=True)
class Step:
    """The next actions of an update. Each slot lists the tasks that the decision is based on."""

    replace: list[Slot] = field(default_factory=list)
    shut_down: list[api.Task] = field(default_factory=list)
    verdict: Verdict | None = None
    wake_at: float | None = None  # when to check again if no event arrives


class Rollout:
    """The state of one update or rollback, for a fixed spec version and update status.

    After a leader change, agents may not yet have reported failures from before `observing_since`.
    """

    def __init__(
        self, service: api.Service, previous: "Rollout | None" = None, observing_since: float = 0.0
    ) -> None:
        self.service = service
        self._observing_since = observing_since
        self._config = active_config(service)
        is_all_at_once = services.updates_all_at_once(service)
        self._parallelism = 0 if is_all_at_once else self._config.parallelism
        self._delay = 0.0 if is_all_at_once else times.seconds(self._config.delay)
        self._monitor = defaults.monitor(self._config)
        # A failure before the next batch counts, even if the monitor period is shorter.
        self._failure_window = max(self._monitor, self._delay)
        self._dirty: dict[Key, Slot] = {}
        self._surplus: dict[Key, Slot] = {}
        self._in_progress: set[Key] = set()
        self._absent: set[Key] = set()
        self._interrupted: set[Key] = set()  # the slots that have lost their node since the start
        self._unhealthy: dict[Key, str] = {}  # the names of the new tasks that hold the update
        self._urgent: dict[Key, Slot] = {}  # the dirty slots whose tasks are unhealthy
        self._get_node: NodeLookup = lambda _: None
        self._settled: dict[Key, float] = {}
        self._short_watches: dict[Key, float] = {}  # in seconds, for a routine restart
        self._clamped: dict[float, float] = {} if previous is None else previous._clamped  # noqa: SLF001
        # Each task as last seen running, since an exit overwrites its start time. None if starting.
        self.last_running: dict[str, api.Task | None] = (
            {} if previous is None else previous.last_running
        )
        # Slots whose task had exited with 0 before the update. That task may be reaped soon.
        self.completed_slots: set[Key] = set() if previous is None else previous.completed_slots
        self._failing: dict[str, float] = {}  # the start times of tasks stopped as unhealthy
        self._failed: dict[str, None] = {}  # in the order in which they failed
        self._retrials: set[str] = set()  # the restarts that are judged like new tasks
        if previous is not None and previous.service.spec_version == service.spec_version:
            self._retrials = previous._retrials  # noqa: SLF001
            self._observing_since = max(observing_since, previous._observing_since)  # noqa: SLF001
        if previous is not None and previous.service == service:
            # The verdict could not be stored, and the failed tasks may have been deleted since.
            self._failed = previous._failed  # noqa: SLF001

    def observe(
        self, key: Key, slot: Sequence[api.Task], get_node: NodeLookup, *, is_absent: bool = False
    ) -> None:
        """Record the current tasks of a slot. Pass an empty list if the slot was removed.

        A slot that `is_absent` waits for its node. It is updated last, and delays no other slot.
        """
        self._clear(key)
        self._get_node = get_node
        new_tasks = self._observe_new_tasks(key, slot)
        occupants = restart_policy.occupants(slot, self.service)
        clean = [task for task in occupants if not self._is_dirty(task, get_node)]
        # A slot whose new task failed is not attempted again.
        needs_update = bool(occupants) and not clean and all(map(_was_cancelled, new_tasks))
        if new_tasks and not needs_update:
            newest = max(new_tasks, key=tasks.created)
            self._track_progress(key, newest)
            is_alone = not any(tasks.is_running(task) for task in slot if task is not newest)
            if is_alone and services.restarts_routinely(self.service):
                self._short_watches[key] = restart_watch.seconds(self.service, newest)
        if needs_update:
            self._dirty[key] = occupants
            if all(conditions.is_unhealthy(task.status) for task in occupants):
                self._urgent[key] = occupants
            completed = all(task.status.state == api.TaskState.COMPLETE for task in occupants)
            (self.completed_slots.add if completed else self.completed_slots.discard)(key)
        if clean and len(occupants) > 1:
            self._observe_surplus(key, occupants, clean)
        elif len(occupants) > 1 and services.update_paused(self.service):
            self._observe_interrupted(key, occupants)
        if is_absent and (needs_update or key in self._in_progress):
            self._in_progress.discard(key)
            self._absent.add(key)
        if (is_absent or not self._has_node(occupants)) and self._was_interrupted(slot):
            self._interrupted.add(key)

    def observe_down_node(self, key: Key, slot: Sequence[api.Task]) -> None:
        """Record a slot of a global service that cannot be updated until its node returns."""
        self._clear(key)
        if self._was_interrupted(slot):
            self._interrupted.add(key)

    def doubt(self, task: api.Task, now: float) -> None:
        """Monitor a new task again, because its node may have an exit to report."""
        if tasks.is_running(task) and belongs_to_update(task, self.service):
            self._observing_since = now

    def step(self, now: float) -> Step:
        """Return the actions to take now."""
        # Clamp timestamps so that setting the clock back cannot extend a wait.
        for key, since in self._settled.items():
            if since > now:
                self._settled[key] = self._clamped[since] = min(self._clamped.get(since, now), now)
        self._observing_since = min(self._observing_since, now)
        # A health verdict counts now, because the exit may follow only after a long grace period.
        window = self._failure_window
        self._failed |= {key: None for key, since in self._failing.items() if now - since <= window}
        self._failing.clear()
        step = Step(shut_down=[task for slot in self._surplus.values() for task in slot])
        if services.update_paused(self.service):
            return step
        step.verdict = self._check_failures() or self._check_hold()
        if self._unhealthy and services.update_in_progress(self.service):
            return step
        if step.verdict is None and self._dirty:
            self._choose_batch(step, now)
        elif step.verdict is None and not self._in_progress and not self._surplus:
            self._complete(step, now)
        return step

    @property
    def is_finished(self) -> bool:
        """Whether nothing is left to do until the service or its slots change."""
        if self._surplus or self._in_progress or self._absent:
            return False
        if services.update_paused(self.service):
            return True
        return not self._dirty and not services.update_in_progress(self.service)

    @property
    def is_replacing(self) -> bool:
        """Whether tasks have yet to be replaced, or their replacements have yet to start."""
        return bool(self._dirty or self._in_progress) and not services.update_paused(self.service)

    def _clear(self, key: Key) -> None:
        self._dirty.pop(key, None)
        self._urgent.pop(key, None)
        self._unhealthy.pop(key, None)
        self._surplus.pop(key, None)
        self._in_progress.discard(key)
        self._absent.discard(key)
        self._interrupted.discard(key)
        self._settled.pop(key, None)
        self._short_watches.pop(key, None)

    def _has_node(self, occupants: Slot) -> bool:
        hosts = filter(None, (self._get_node(task.node_id) for task in occupants))
        return not all(map(nodes.is_down, hosts))

    def _was_interrupted(self, slot: Sequence[api.Task]) -> bool:
        """Return whether a slot without a node still had one during this update."""
        started_at = times.seconds(self.service.update_status.started_at)
        return any(
            (tasks.was_interrupted(task) and 0 < started_at <= tasks.since(task))
            or (
                belongs_to_update(task, self.service)
                and (task.node_id or failures.is_restart(task))
            )
            for task in slot
            if task.desired_state != api.TaskState.REMOVE
        )

    def _is_dirty(self, task: api.Task, get_node: NodeLookup) -> bool:
        return is_dirty(self.service, task, get_node(task.node_id))

    def _observe_new_tasks(self, key: Key, slot: Sequence[api.Task]) -> Slot:
        """Return the slot's tasks by which the update is judged, and count their failures."""
        new_tasks = [
            task
            for task in slot
            if belongs_to_update(task, self.service) or task.id in self._retrials
        ]
        for task in new_tasks:
            self._observe_new_task(key, task, slot)
        while retrial := self._find_retrial(key, new_tasks, slot):
            self._retrials.add(retrial.id)
            self._observe_new_task(key, retrial, slot)
            new_tasks.append(retrial)
        return new_tasks

    def _observe_new_task(self, key: Key, task: api.Task, slot: Sequence[api.Task]) -> None:
        if conditions.stop_reason(task.status) and tasks.impairment(task) is Impairment.UNHEALTHY:
            self._failing[task.id] = tasks.since(task)
        if tasks.is_running(task):
            self.last_running[task.id] = None if _has_lost_port(task) else task
            if reloads.has_failed(task) or self._crashed_unobserved(task):
                self._failed[task.id] = None
        elif not tasks.is_terminal(task):
            self.last_running[task.id] = None
        elif node_loss.is_unresolved_migration(task) or task_restarts.is_cut_short(task):
            self._failed[task.id] = None  # No other task will show the outcome.
        elif self._has_failed(key, task, slot) and self._exited_early(task):
            self._failed[task.id] = None

    def _crashed_unobserved(self, task: api.Task) -> bool:
        """Return whether the agent has restarted the task after short runs, without a manager."""
        count = conditions.local_restarts(task.status)
        if not count or not services.update_in_progress(self.service):
            return False
        average = (tasks.since(task) - tasks.created(task)) / count
        min_uptime = options.of_task(task).min_uptime
        return average < (
            self._failure_window + _OUTAGE_SECONDS if min_uptime is None else min_uptime
        )

    def _find_retrial(self, key: Key, new_tasks: Slot, slot: Sequence[api.Task]) -> api.Task | None:
        """Return the restart of a new task whose end has shown nothing about the release.

        Without a new task, return the restart that gave the slot the new spec before its turn.
        """
        if not services.update_in_progress(self.service):
            return None
        if not new_tasks:
            return self._find_early_restart(slot)
        last = max(new_tasks, key=tasks.created)
        if last.id in self._failed:
            return None
        # A failure that was reported after an outage may only seem late.
        running = self.last_running.get(last.id)
        is_unobserved = running is None or tasks.since(running) < self._observing_since
        if not (tasks.is_excused(last) or (is_unobserved and self._has_failed(key, last, slot))):
            return None
        later = (
            task
            for task in slot
            if task.spec_version == last.spec_version and tasks.created(task) > tasks.created(last)
        )
        return min(later, key=tasks.created, default=None)

    def _find_early_restart(self, slot: Sequence[api.Task]) -> api.Task | None:
        started_at = times.seconds(self.service.update_status.started_at)
        for old, task in pairwise(sorted(slot, key=tasks.created)):
            if (
                tasks.created(task) >= started_at
                and TaskLabel.RESTART_ATTEMPT.read(task)
                and self._is_dirty(old, self._get_node)
                and not self._is_dirty(task, self._get_node)
            ):
                return task
        return None

    def _has_failed(self, key: Key, task: api.Task, slot: Sequence[api.Task]) -> bool:
        """Return whether the task exited unexpectedly.

        Exiting with 0 is expected after `min_uptime`, if the policy does not restart the task, or
        if restarts are limited and the slot's task also exited with 0 before the update.
        """
        if task.status.state == api.TaskState.COMPLETE:
            is_repeated = task.spec.restart.max_attempts and key in self.completed_slots
            is_expected = is_repeated or task_restarts.exited_after_start(task)
            return not is_expected and restart_policy.should_restart(task, slot)
        return task.status.state in _FAILURES and not tasks.is_excused(task)

    def _exited_early(self, task: api.Task) -> bool:
        if reloaded_at := TaskLabel.RELOAD.read(task):
            is_recent = tasks.since(task) - reloaded_at <= self._failure_window
            return is_recent or reloads.is_pending(task, task.status)
        if task.id not in self.last_running:
            # The task ran under a previous leader, so its uptime is an estimate.
            return tasks.uptime_seconds(task) <= self._failure_window
        running = self.last_running[task.id]
        if running is None or task_restarts.attempts_used(task) > task_restarts.attempts_used(
            running
        ):
            return True  # it never ran, or has failed again after its agent restarted it
        return _seconds_between(running, task) <= self._failure_window

    def _track_progress(self, key: Key, task: api.Task) -> None:
        is_orphaned = task.status.state == api.TaskState.ORPHANED  # Its restart tests the release.
        if tasks.is_wanted(task) and tasks.impairment(task) is Impairment.UNHEALTHY:
            self._in_progress.add(key)
            if conditions.is_unhealthy(task.status):
                self._unhealthy[key] = tasks.name(task)
        elif (tasks.is_serving(task) and reloads.is_pending(task, task.status)) or (
            tasks.is_wanted(task)
            and (is_orphaned or self._is_unconfirmed(task) or _has_lost_port(task))
        ):
            self._in_progress.add(key)
        elif task.status.state >= api.TaskState.RUNNING and not tasks.is_excused(task):
            self._settled[key] = tasks.since(self.last_running.get(task.id) or task)
        elif tasks.is_wanted(task):
            self._in_progress.add(key)
        else:
            self._settled[key] = 0.0  # shut down before it ran, so no delay applies

    def _is_unconfirmed(self, task: api.Task) -> bool:
        """Return whether a running task's node is shutting down, or has yet to report again."""
        node = self._get_node(task.node_id)
        return tasks.is_running(task) and node is not None and node.status.state in _IN_TRANSITION

    @property
    def _awaits_node(self) -> bool:
        """Whether only a node that is unavailable can show that the new spec works."""
        is_untried = self._absent and not services.rolling_back(self.service)
        return bool(is_untried or self._interrupted) and self._settled.keys() <= self._interrupted

    def _observe_surplus(self, key: Key, occupants: Slot, clean: Slot) -> None:
        pair = moves.find_pair(occupants)
        if pair is not None and pair[1] in clean:
            return  # the mover stops the old task
        kept = max(clean, key=lambda task: (tasks.is_running(task), task.desired_state))
        replaced_id = TaskLabel.REPLACES.read(kept)
        if not tasks.is_running(kept) and any(task.id == replaced_id for task in occupants):
            return  # DelayedStarts stops the old task once this one is prepared
        if tasks.is_running(kept) or not starts_first(self.service, occupants):
            self._surplus[key] = [task for task in occupants if task is not kept]
        else:
            # The new task may come from a restart. Either way, the old one stops once it runs.
            self._settled.pop(key, None)
            self._in_progress.add(key)

    def _observe_interrupted(self, key: Key, occupants: Slot) -> None:
        """Keep one of the tasks that an earlier update left in a slot that the pause holds back."""
        if moves.find_pair(occupants) is None:
            previous = self.service.previous_spec_version
            kept = max(
                occupants,
                key=lambda task: (tasks.is_running(task), task.spec_version == previous),
            )
            self._surplus[key] = [task for task in occupants if task is not kept]

    def _check_failures(self) -> Verdict | None:
        involved = len(self._dirty.keys() | self._in_progress | self._settled.keys())
        action = self._config.failure_action
        if action == Action.CONTINUE or not self._failed or services.update_completed(self.service):
            return None
        if not _exceeds(len(self._failed), involved, self._config.max_failure_ratio):
            return None
        return _failure_verdict(self.service, action, next(reversed(self._failed)))

    def _check_hold(self) -> Verdict | None:
        """Return a verdict if the status message must start or stop naming an unhealthy task."""
        status = self.service.update_status
        if self._unhealthy:
            message = UpdateCondition.HELD.text(min(self._unhealthy.values()))
            return self._progress_verdict(message)
        is_released = UpdateCondition.HELD.holds(status)
        return self._progress_verdict(_MESSAGES[UpdateState.UPDATING]) if is_released else None

    def _choose_batch(self, step: Step, now: float) -> None:
        if not self.service.HasField("update_status"):
            step.verdict = _verdict(self.service, Event.STARTED)
        reported_at = self._observing_since + min(self._delay, _REPORT_SECONDS)
        free_at = sorted(
            max(since + self._delay, reported_at) for since in self._settled.values() if since
        )
        delayed = [deadline for deadline in free_at if deadline > now]
        monitor_until = self._first_batch_deadline()
        if monitor_until > now:
            step.wake_at = monitor_until
            step.verdict = step.verdict or self._progress_verdict(self._monitoring_message())
            return
        if UpdateCondition.MONITORING.holds(self.service.update_status):
            step.verdict = step.verdict or self._progress_verdict(_MESSAGES[UpdateState.UPDATING])
        allowed = self._parallelism or len(self._dirty) + len(self._settled)
        capacity = allowed - len(self._in_progress) - len(delayed)
        keys = sorted(self._urgent | self._dirty, key=self._absent.__contains__)
        if self._awaits_node and (self._absent | self._interrupted) - self._dirty.keys():
            keys = [key for key in keys if self._has_node(self._dirty[key])]
        step.replace = [self._dirty[key] for key in keys[: max(0, capacity)]]
        if delayed and len(step.replace) < len(self._dirty):
            step.wake_at = delayed[0]

    def _first_batch_deadline(self) -> float:
        """Return when monitoring of the first batch ends, or 0 if it does not apply."""
        settled_times = [since for since in self._settled.values() if since]
        if services.rolling_back(self.service) or not self._parallelism or not settled_times:
            return 0.0
        reported_at = self._observing_since + min(self._monitor, _REPORT_SECONDS)
        return max(min(settled_times) + self._monitor, reported_at)

    def _monitoring_message(self) -> str:
        _, first = min((since, key) for key, since in self._settled.items() if since)
        name = self.service.spec.annotations.name
        node = self._get_node(first) if isinstance(first, str) else None
        subject = f"{name}.{first}" if node is None else f"{name} on {node.description.hostname}"
        return UpdateCondition.MONITORING.text(f"{subject} for {self._monitor:g} s")

    def _progress_verdict(self, message: str) -> Verdict | None:
        """Return a verdict that changes only the status message, or None if none is needed."""
        status = self.service.update_status
        if status.state != UpdateState.UPDATING or status.message == message:
            return None
        return Verdict(UpdateState.UPDATING, message)

    def _complete(self, step: Step, now: float) -> None:
        if not services.update_in_progress(self.service) or self._awaits_node:
            return
        ends = [
            since + self._short_watches.get(key, self._monitor)
            for key, since in self._settled.items()
        ]
        done_at = max(*ends, self._observing_since + self._monitor) if ends else 0.0
        if done_at > now:
            step.wake_at = done_at
        else:
            step.verdict = _verdict(self.service, Event.DONE)


def active_config(service: api.Service) -> api.UpdateConfig:
    """Return the rollback config during a rollback, and the update config otherwise."""
    spec = service.spec
    if services.rolling_back(service):
        return spec.rollback if spec.HasField("rollback") else defaults.update_config()
    return spec.update if spec.HasField("update") else defaults.update_config()


def starts_first(service: api.Service, occupants: Sequence[api.Task]) -> bool:
    """Return whether a slot's new task starts before its current ones stop."""
    is_configured = active_config(service).order == api.UpdateConfig.UpdateOrder.START_FIRST
    return is_configured and overlap.allows(
        overlap.Occasion.START_FIRST, traits.of_spec(service.spec), *map(traits.of_task, occupants)
    )


def _has_lost_port(task: api.Task) -> bool:
    """Return whether a running task counts as starting, until it serves the port or fails."""
    return tasks.is_running(task) and TaskCondition.LOST_PORT.holds(task.status)


def _was_cancelled(task: api.Task) -> bool:
    """Return whether the task was stopped, as by a drain, instead of exiting or being rejected."""
    return not tasks.is_wanted(task) and not tasks.has_outcome(task)


def _seconds_between(running: api.Task, exited: api.Task) -> float:
    """Return a task's uptime, using the host's clock if the manager received the exit late."""
    manager_seconds = tasks.since(exited) - tasks.since(running)
    host_seconds = times.seconds(exited.status.timestamp) - times.seconds(running.status.timestamp)
    # A host's clock can be set back.
    return min(manager_seconds, host_seconds) if host_seconds > 0 else manager_seconds


def _exceeds(failed: int, involved: int, ratio: float) -> bool:
    # The ratio is a 32-bit float. Compared in 64 bits, 7 failures of 10 would exceed 0.7.
    return ctypes.c_float(failed / max(1, involved)).value > ratio


def _failure_verdict(service: api.Service, action: Action.ValueType, task_id: str) -> Verdict:
    can_restore = services.rolling_back(service) or service.HasField("previous_spec")
    rolls_back = action == Action.ROLLBACK
    verdict = _verdict(
        service, Event.ROLLBACK_REQUIRED if rolls_back and can_restore else Event.FAILED
    )
    message = UpdateCondition.TASK_FAILED.text(verdict.message, task_id)
    if rolls_back and not can_restore:
        message += ": no spec to roll back to"
    return Verdict(verdict.state, message)


def without_rollback(verdict: Verdict, reason: str) -> Verdict:
    """Turn the verdict that starts a rollback into one that pauses the update."""
    cause = verdict.message.removeprefix(_MESSAGES[UpdateState.ROLLBACK_STARTED])
    return Verdict(UpdateState.PAUSED, f"{_MESSAGES[UpdateState.PAUSED]}{cause}: {reason}")


def _verdict(service: api.Service, event: Event) -> Verdict:
    state = TRANSITIONS[service.update_status.state][event]
    return Verdict(state, _MESSAGES[state])
