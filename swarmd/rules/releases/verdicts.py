"""Decide from its replicas' states whether a wait for a service has succeeded or failed."""

import enum
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.rules.display import errors
from swarmd.rules.display.runs import describe_failure
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import moves
from swarmd.rules.replicas.slots import Facts, counts
from swarmd.rules.replicas.state import WORKING, Cause, Replica, State
from swarmd.rules.replicas.summary import Summary

_MAX_ATTEMPTS: Final = 10  # do not wait for more restarts, even if the policy allows them
_State = api.TaskState
_Update = api.UpdateStatus.UpdateState
_FAILED: Final = frozenset({_State.FAILED, _State.REJECTED})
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
    reason: str
    is_proven: bool = False  # a task outlasted `min_uptime`, so its restarts need no monitoring


def evaluate(
    service: api.Service,
    service_tasks: Sequence[api.Task],
    node_ids: Collection[str] = (),
    *,
    is_rollback: bool = False,
    breaker_reasons: Sequence[str] = (),
    already_running: Collection[str] = (),
    facts: Facts | None = None,
) -> Progress:
    """Evaluate a service's progress from its tasks.

    `node_ids` are the nodes that are available to a global service. An open circuit breaker is a
    failure, and so is a completed rollback unless `is_rollback` is set. `already_running` contains
    the tasks that were running when the wait began; earlier failures in their slots are ignored.
    A manager passes its `facts` for the nodes, the time and the circuit breaker.
    """
    if runs.is_scheduled(service) or (runs.is_idle(service) and not _is_blocked(service.spec)):
        return Progress(Verdict.CONVERGED, 0, 0, is_final=True)  # There is no run to wait for.
    available = {node_id: api.Node() for node_id in node_ids}
    facts = facts or Facts(service, service_tasks, available)
    facts = replace(facts, service=service, tasks=service_tasks, steady=already_running)
    replicas = Summary(facts).replicas
    per_node = services.is_per_node(service)
    slots = [
        _judge(service, item) for item in replicas if not per_node or item.slot.key in available
    ]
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
    elif services.update_in_progress(service) and not services.is_job(service):
        verdict = Verdict.WAITING  # the manager enforces the update's failure threshold
    elif runs.was_interrupted(service):
        verdict, is_final, reasons = Verdict.FAILED, True, (describe_failure(service),)
    elif failed:
        ended = (slot.last for slot in failed if not tasks.is_running(slot.last))
        verdict, is_final = Verdict.FAILED, any(_is_current(service, task) for task in ended)
    elif len(converged) == len(slots) == desired:
        verdict, is_final = Verdict.CONVERGED, _is_convergence_final(service, converged)
    else:
        verdict = Verdict.WAITING
        if _is_blocked(service.spec):
            reasons = (
                *reasons,
                "no run can start, because it is stopped or --max-concurrent is 0",
            )
    any_running = any(slot.state is SlotState.RUNNING for slot in slots)
    goal = "complete" if services.is_job(service) or (converged and not any_running) else "running"
    task_ids = frozenset(slot.last.id for slot in slots if not slot.is_proven)
    converged = [slot for slot in converged if not tasks.is_stopped_replica(slot.last)]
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


def awaits_restart(service: api.Service, service_tasks: Sequence[api.Task]) -> bool:
    """Return whether a forced update has yet to begin, so that the old tasks do not count."""
    counter = service.spec.task.force_update
    has_begun = any(task.spec.force_update == counter for task in service_tasks)
    stopped = {moves.slot_of(task) for task in service_tasks if tasks.is_stopped_replica(task)}
    is_stopped = stopped and stopped.issuperset(map(moves.slot_of, service_tasks))
    return not (has_begun or is_stopped or service.HasField("update_status"))


def without_slots(
    service: api.Service, service_tasks: list[api.Task], slots: Collection[int | str]
) -> tuple[api.Service, list[api.Task]]:
    """Return a paused service and its tasks as if the update had not reached `slots`.

    They are returned unchanged if no other replica remains.
    """
    kept = [task for task in service_tasks if counts(task)]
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


def _is_blocked(spec: api.ServiceSpec) -> bool:
    """Return whether a job has work that its settings keep it from doing."""
    has_work = spec.replicated_job.total_completions or spec.HasField("global_job")
    return bool(has_work) and runs.is_disabled(spec)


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


def _judge(service: api.Service, replica: Replica) -> _Slot:
    """Return what a replica's state means for a wait."""
    newest, state = replica.slot.newest, replica.state
    is_settled = len(replica.slot.active) == 1 and not services.is_job(service)
    if is_settled and replica.recycles and _is_current(service, newest):
        return _Slot(SlotState.RUNNING, newest, "", is_proven=True)
    if state is State.FAILED or replica.cause in (Cause.PORT_CONFLICT, Cause.NOT_LISTENING):
        return _Slot(SlotState.FAILED, replica.task, replica.status.err or replica.reason)
    last = replica.exits.last or newest
    has_lost_port = tasks.is_terminal(last) and TaskCondition.LOST_PORT.holds(last.status)
    is_hopeless = state is State.FAILING and not _has_attempts_left(service, replica)
    if _is_current(service, last) and (is_hopeless or (has_lost_port and state not in WORKING)):
        return _Slot(SlotState.FAILED, last, last.status.err or replica.reason)
    if state in WORKING and state is not State.RUNNING:
        return _Slot(SlotState.COMPLETE, last, "")
    if replica.cause is Cause.PORT_PENDING:
        return _Slot(SlotState.PENDING, newest, replica.reason)
    is_running = is_settled and replica.is_serving
    return _Slot(SlotState.RUNNING if is_running else SlotState.PENDING, newest, newest.status.err)


def _has_attempts_left(service: api.Service, replica: Replica) -> bool:
    """Return whether the wait continues until a loop has used the attempts of its policy."""
    exits, allowed = replica.exits, min(service.spec.task.restart.max_attempts, _MAX_ATTEMPTS)
    is_loop = replica.cause is not Cause.OTHER and not exits.ended_as(_State.REJECTED)
    return is_loop and max(exits.crashes, exits.short_runs) <= allowed


def _is_current(service: api.Service, task: api.Task) -> bool:
    """Return whether the task has the current spec. Job tasks are already filtered by iteration."""
    return services.is_job(service) or task.spec_version.index == service.spec_version.index


def _count_states(service: api.Service, service_tasks: Iterable[api.Task]) -> dict[str, int]:
    goal = _State.COMPLETE if services.is_job(service) else _State.RUNNING
    active = [task for task in service_tasks if task.desired_state <= goal]
    return dict(Counter(tasks.display_state(task) for task in active))


def _reasons(slots: Iterable[_Slot]) -> tuple[str, ...]:
    return tuple(filter(None, dict.fromkeys(errors.describe(slot.reason) for slot in slots)))


def _find_mentioned_task(message: str, service_tasks: Iterable[api.Task]) -> api.Task | None:
    """Return the task whose ID appears in the manager's message."""
    return next((task for task in service_tasks if task.id and task.id in message), None)


def _last_failure(service_tasks: Iterable[api.Task]) -> api.Task | None:
    return _newest(task for task in service_tasks if task.status.state in _FAILED)


def _newest(service_tasks: Iterable[api.Task]) -> api.Task | None:
    return max(service_tasks, key=tasks.since, default=None)
