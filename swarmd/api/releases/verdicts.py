"""Determine whether a service has converged, has failed or is still in progress.

The manager's restart decisions are visible in the task list: a task that has been shut down and
has no successor in its slot will not be restarted. The same rules therefore apply to every mode
and restart policy:

    Slot state    Condition
    running       The slot's only active task is running, or restarts after a successful start.
    complete      The last task succeeded and will not be replaced.
    failed        The last task failed and will not be replaced, or the slot is in a crash loop.
    pending       None of the above.

If a restart is delayed by a minute or more, the result of the previous task is used instead.
"""

import enum
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from swarmd import api
from swarmd.api import defaults, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import moves, restarts
from swarmd.api.task_labels import TaskLabel

CRASH_LOOP_THRESHOLD: Final = 3
"""The number of consecutive short-lived tasks in a slot that indicates a crash loop."""
MIN_UPTIME_HINT: Final = "if it recycles itself, set --min-uptime below its shortest run"
_MAX_ATTEMPTS: Final = 10  # do not wait for more restarts, even if the policy allows them
_START_SECONDS: Final = 10.0  # time allowed for a task to start
_LONG_DELAY_SECONDS: Final = 60.0
_State = api.TaskState
_Update = api.UpdateStatus.UpdateState
_FAILED: Final = frozenset({_State.FAILED, _State.REJECTED})
_OUTCOMES: Final = _FAILED | {_State.COMPLETE}
_PAUSED: Final = frozenset({_Update.PAUSED, _Update.ROLLBACK_PAUSED})


class Verdict(enum.Enum):
    WAITING = "waiting"
    CONVERGED = "converged"
    FAILED = "failed"


class SlotState(enum.Enum):
    PENDING = "pending"
    RUNNING = "running"
    COMPLETE = "complete"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Progress:
    """A service's progress toward its desired state, and the reasons for any delay.

    `goal` is the state in which a task counts as converged: "running" or "complete".
    """

    verdict: Verdict
    converged: int
    desired: int
    states: dict[str, int] = field(default_factory=dict)
    reasons: tuple[str, ...] = ()
    goal: str = "running"
    is_final: bool = False  # otherwise the verdict must last for the monitor period
    task_ids: frozenset[str] = frozenset()  # the tasks that the verdict is based on
    failed_task: api.Task | None = None  # the task that best explains a failure
    updated: int = 0  # converged tasks that have the current spec


@dataclass(frozen=True, slots=True)
class _Slot:
    state: SlotState
    last: api.Task  # the task that determines the state
    is_crash_loop: bool = False
    is_proven: bool = False  # a task outlasted `min_uptime`, so its restarts need no monitoring


def evaluate(
    service: api.Service,
    service_tasks: Sequence[api.Task],
    node_ids: Collection[str] = (),
    *,
    is_rollback: bool = False,
    breaker_reasons: Sequence[str] = (),
    already_running: Collection[str] = (),
) -> Progress:
    """Evaluate a service's progress from its tasks.

    `node_ids` are the nodes that are available to a global service. An open circuit breaker is a
    failure, and so is a completed rollback unless `is_rollback` is set. `already_running` contains
    the tasks that were running when the wait began; earlier failures in their slots are ignored.
    """
    if runs.has_schedule(service):  # deployment does not wait for scheduled runs
        return Progress(Verdict.CONVERGED, 0, 0, is_final=True)
    slots = _evaluate_slots(service, service_tasks, node_ids, already_running)
    converged = [slot for slot in slots if slot.state in (SlotState.RUNNING, SlotState.COMPLETE)]
    failed = [slot for slot in slots if slot.state is SlotState.FAILED]
    desired = _desired_count(service, slots)
    update = service.update_status
    failed_task = _newest(slot.last for slot in failed)
    reasons = _reasons(slots)
    is_final = False
    if update.state in _PAUSED or (update.state == _Update.ROLLBACK_COMPLETED and not is_rollback):
        verdict, is_final = Verdict.FAILED, True
        reasons = (update.message or "rolled back", *reasons)
        failed_task = (
            _find_mentioned_task(update.message, service_tasks)
            or failed_task
            or _last_failure(service_tasks)
        )
    elif breaker_reasons:
        verdict, is_final, reasons = Verdict.FAILED, True, (*breaker_reasons, *reasons)
        failed_task = failed_task or _last_failure(service_tasks)
    elif services.update_in_progress(service):
        verdict = Verdict.WAITING  # the manager enforces the update's failure threshold
    elif failed:
        verdict, is_final = Verdict.FAILED, any(_is_current(service, slot.last) for slot in failed)
    elif len(converged) == len(slots) == desired:
        verdict, is_final = Verdict.CONVERGED, _is_convergence_final(service, converged)
    else:
        verdict = Verdict.WAITING
    any_running = any(slot.state is SlotState.RUNNING for slot in slots)
    goal = "complete" if services.is_job(service) or (converged and not any_running) else "running"
    task_ids = frozenset(slot.last.id for slot in slots if not slot.is_proven)
    updated = sum(_is_current(service, slot.last) for slot in converged)
    return Progress(
        verdict,
        len(converged),
        desired,
        _count_states(service, service_tasks),
        reasons,
        goal,
        is_final,
        task_ids,
        failed_task,
        updated,
    )


def without_slots(
    service: api.Service, service_tasks: list[api.Task], slots: Collection[int | str]
) -> tuple[api.Service, list[api.Task]]:
    """Return a paused service and its tasks as if the update had not reached `slots`.

    They are returned unchanged if no other replica remains.
    """
    kept = [task for task in service_tasks if _counts(task)]
    excluded = {moves.slot_of(task) for task in kept}.intersection(slots)
    others = [task for task in kept if moves.slot_of(task) not in excluded]
    is_replicated = services.is_replicated(service)
    has_others = service.spec.replicated.replicas > len(excluded) if is_replicated else bool(others)
    if not services.update_paused(service) or (excluded and not has_others):
        return service, service_tasks
    view = api.Service()
    view.CopyFrom(service)
    view.ClearField("update_status")
    if others:
        view.spec_version.index = max(task.spec_version.index for task in others)
    if is_replicated:
        view.spec.replicated.replicas -= len(excluded)
    return view, others


def _counts(task: api.Task) -> bool:
    """Return False if the task's replica was removed or has started over."""
    return task.desired_state != _State.REMOVE and not TaskLabel.SUPERSEDED.read(task)


def _desired_count(service: api.Service, slots: Sequence[_Slot]) -> int:
    if services.is_replicated(service):
        return service.spec.replicated.replicas
    if services.is_replicated_job(service):
        return service.spec.replicated_job.total_completions
    return len(slots)  # the manager creates one task per eligible node


def _is_convergence_final(service: api.Service, converged: Sequence[_Slot]) -> bool:
    """Return whether convergence can be reported without waiting for the monitor period."""
    if services.is_replicated_job(service) or services.update_completed(service):
        return True  # the job has completed, or the manager has already monitored the update
    if services.is_replicated(service) and not converged:
        return True
    return bool(converged) and all(
        slot.is_proven or (slot.state is SlotState.COMPLETE and _is_current(service, slot.last))
        for slot in converged
    )


def _evaluate_slots(
    service: api.Service,
    service_tasks: Iterable[api.Task],
    node_ids: Collection[str],
    steady: Collection[str],
) -> list[_Slot]:
    per_node, iteration = services.is_per_node(service), services.job_iteration(service)
    grouped: defaultdict[int | str, list[api.Task]] = defaultdict(list)
    for task in sorted(service_tasks, key=_creation_order):
        if not _counts(task):
            continue
        if services.is_job(service) and task.job_iteration.index != iteration:
            continue
        if not per_node or task.node_id in node_ids:
            grouped[task.node_id if per_node else task.slot].append(task)
    slots = (_evaluate_slot(service, history, steady) for history in grouped.values())
    return [slot for slot in slots if slot is not None]


def _evaluate_slot(
    service: api.Service, history: Sequence[api.Task], steady: Collection[str]
) -> _Slot | None:
    """Evaluate a slot from its tasks, ordered oldest first. Return None if it is abandoned."""
    goal = _State.COMPLETE if services.is_job(service) else _State.RUNNING
    active = [task for task in history if task.desired_state <= goal]
    last = history[-1]
    if not active or (goal == _State.COMPLETE and last.status.state == goal):
        return _outcome(service, last)
    last = active[-1]
    if _is_unsupported(last):
        return _Slot(SlotState.FAILED, last)
    is_only_task = len(active) == 1 and goal == _State.RUNNING
    if is_only_task and _restarts_normally(service, history):
        return _Slot(SlotState.RUNNING, last, is_proven=True)
    exited = [
        task for task in history if task.status.state in _OUTCOMES and task.desired_state > goal
    ]
    exited = [task for task in exited if not tasks.was_skipped(task)]
    is_running = tasks.is_serving(last)
    if not (is_running and last.id in steady):
        if _is_crash_loop(service, exited, last):
            return _Slot(SlotState.FAILED, exited[-1], is_crash_loop=True)
        if exited and _has_long_delay(service, last) and _is_current(service, exited[-1]):
            return _outcome(service, exited[-1])
    return _Slot(SlotState.RUNNING if is_running and is_only_task else SlotState.PENDING, last)


def _restarts_normally(service: api.Service, history: Sequence[api.Task]) -> bool:
    """Return whether the slot's last task is the restart of one that had started successfully."""
    *earlier, last = history
    if not earlier or not TaskLabel.RESTART_ATTEMPT.read(last) or last.status.err:
        return False
    previous, monitor = earlier[-1], defaults.monitor(service.spec.update)
    is_current = _is_current(service, previous) and not tasks.is_unreachable(last)
    return is_current and restarts.exited_after_start(previous, monitor)


def _is_unsupported(task: api.Task) -> bool:
    """Return whether the task can never start because it needs an unsupported network feature."""
    is_new = task.status.state == _State.NEW
    return is_new and TaskCondition.NO_NETWORK_SUPPORT.holds(task.status)


def _outcome(service: api.Service, last: api.Task) -> _Slot | None:
    if last.status.state == _State.COMPLETE:
        return _Slot(SlotState.COMPLETE, last)
    # A replicated job needs each of its slots, so it cannot finish without this one.
    if last.status.state not in _FAILED and not services.is_replicated_job(service):
        return None  # the task was shut down deliberately
    if services.is_per_node(service) and not _is_current(service, last):
        return None  # the node is no longer eligible
    return _Slot(SlotState.FAILED, last)


def _is_crash_loop(service: api.Service, exited: Sequence[api.Task], successor: api.Task) -> bool:
    """Return whether the slot's tasks keep exiting shortly after they start.

    The history may be truncated, so the successor's restart count is also used. A single rejection
    is enough, because the node would reject the next task too.
    """
    current = [task for task in exited if _is_current(service, task)]
    if current and current[-1].status.state == _State.REJECTED:
        return True
    short_lived = list(takewhile(lambda task: _is_short_lived(service, task), reversed(current)))
    count = len(short_lived)
    if current and count == len(current):
        count = max(count, TaskLabel.RESTART_ATTEMPT.read(successor))
    allowed = min(service.spec.task.restart.max_attempts, _MAX_ATTEMPTS)
    return count >= max(CRASH_LOOP_THRESHOLD, allowed + 1)


def _is_short_lived(service: api.Service, task: api.Task) -> bool:
    monitor = defaults.monitor(service.spec.update)
    if tasks.lost_engine(task) or restarts.exited_after_start(task, monitor):
        return False
    return tasks.uptime_seconds(task) < 2 * monitor + _START_SECONDS


def _has_long_delay(service: api.Service, successor: api.Task) -> bool:
    is_delayed = successor.desired_state == _State.READY
    return is_delayed and defaults.restart_delay(service.spec.task) >= _LONG_DELAY_SECONDS


def _is_current(service: api.Service, task: api.Task) -> bool:
    """Return whether the task has the current spec. Job tasks are already filtered by iteration."""
    return services.is_job(service) or task.spec_version.index == service.spec_version.index


def _count_states(service: api.Service, service_tasks: Iterable[api.Task]) -> dict[str, int]:
    goal = _State.COMPLETE if services.is_job(service) else _State.RUNNING
    active = [task for task in service_tasks if task.desired_state <= goal]
    return dict(Counter(tasks.display_state(task) for task in active))


def _reasons(slots: Iterable[_Slot]) -> tuple[str, ...]:
    return tuple(filter(None, dict.fromkeys(map(_reason, slots))))


def _reason(slot: _Slot) -> str:
    if slot.is_crash_loop and slot.last.status.state == _State.COMPLETE:
        return (
            "the program exits with 0 shortly after each start: it either daemonizes or has"
            " nothing to do (use --restart-condition on-failure to let it exit;"
            f" {MIN_UPTIME_HINT})"
        )
    if slot.state is SlotState.FAILED and slot.last.status.state not in _OUTCOMES:
        return slot.last.status.err or "its node was lost, and it will not be restarted"
    return slot.last.status.err


def _find_mentioned_task(message: str, service_tasks: Iterable[api.Task]) -> api.Task | None:
    """Return the task whose ID appears in the manager's message."""
    return next((task for task in service_tasks if task.id and task.id in message), None)


def _last_failure(service_tasks: Iterable[api.Task]) -> api.Task | None:
    return _newest(task for task in service_tasks if task.status.state in _FAILED)


def _newest(service_tasks: Iterable[api.Task]) -> api.Task | None:
    return max(service_tasks, key=tasks.since, default=None)


def _creation_order(task: api.Task) -> tuple[float, float]:
    return tasks.created(task), tasks.since(task)
