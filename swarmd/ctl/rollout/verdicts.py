"""Is a service as it was asked to be, was it given up, or is it on its way still? (pure)

The manager decides whether what ended is started again, and its decision can be read: a task that
ended and is wanted no more, with none after it in its slot, was the last one there. So one rule
holds for every mode and restart policy:

    a slot          when
    running         its one wanted task runs
    complete        its last task ended well, and no other comes
    failed          its last task failed, and no other comes; or they end again and again
    on its way      else

A task that is to come only after a minute or more is not waited for: the last one's end counts.
"""

import enum
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from swarmd import api
from swarmd.api import defaults, labels, networks, runs, services, tasks

CRASH_LOOP_THRESHOLD: Final = 3
"""Tasks in one slot that end soon after their start: this number in a row is a crash loop."""
_MOST_ATTEMPTS: Final = 10  # attempts to wait for, where the restart policy allows them
_START_SECONDS: Final = 10.0  # what it may take to bring a task up
_LATE_SECONDS: Final = 60.0
_State = api.TaskState
_Update = api.UpdateStatus.UpdateState
_FAILED: Final = frozenset({_State.FAILED, _State.REJECTED})
_OUTCOMES: Final = _FAILED | {_State.COMPLETE}
_BROKEN: Final = frozenset({_Update.PAUSED, _Update.ROLLBACK_PAUSED})


class Verdict(enum.Enum):
    WAITING = "waiting"
    CONVERGED = "converged"
    FAILED = "failed"


class SlotState(enum.Enum):
    PENDING = "on its way"
    RUNNING = "running"
    COMPLETE = "complete"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a service is: the tasks done, of those wanted, and what holds up the rest.

    `what` says what done means: tasks that are running, or complete.
    """

    verdict: Verdict
    converged: int
    desired: int
    states: dict[str, int] = field(default_factory=dict)
    reasons: tuple[str, ...] = ()
    goal: str = "running"
    is_final: bool = False  # else the verdict counts once it stayed so
    task_ids: frozenset[str] = frozenset()  # the tasks that it was judged by
    failed_task: api.Task | None = None  # whose end tells most
    updated: int = 0  # those done that are of the service as it is now


@dataclass(frozen=True, slots=True)
class _Slot:
    standing: SlotState
    last: api.Task  # the task that the verdict rests on
    loops: bool = False


def evaluate(
    service: api.Service,
    found: Sequence[api.Task],
    node_ids: Collection[str] = (),
    *,
    is_rollback: bool = False,
    breaker_reasons: Sequence[str] = (),
    already_running: Collection[str] = (),
) -> Progress:
    """What to think of a service with these tasks, where those nodes are up and may have some.

    That its update was rolled back is a failure, unless it `goes_back` as it was told to; and so
    is that it is `held`, for these reasons. What ran when the wait began is `steady`: what ended
    before it is of the past.
    """
    if runs.has_schedule(service):  # how its runs end is another matter
        return Progress(Verdict.CONVERGED, 0, 0, is_final=True)
    slots = _slots(service, found, node_ids, already_running)
    done = [one for one in slots if one.standing in (SlotState.RUNNING, SlotState.COMPLETE)]
    failed = [one for one in slots if one.standing is SlotState.FAILED]
    wanted = _wanted(service, slots)
    update = service.update_status
    culprit = _newest(one.last for one in failed)
    reasons = _reasons(slots)
    is_final = False
    if update.state in _BROKEN or (update.state == _Update.ROLLBACK_COMPLETED and not is_rollback):
        verdict, is_final = Verdict.FAILED, True
        reasons = (update.message or "rolled back", *reasons)
        culprit = _named(update.message, found) or culprit or _last_failure(found)
    elif breaker_reasons:
        verdict, is_final, reasons = Verdict.FAILED, True, (*breaker_reasons, *reasons)
        culprit = culprit or _last_failure(found)
    elif services.update_under_way(service):
        verdict = Verdict.WAITING  # the update's settings say how many failures are too many
    elif failed:
        verdict, is_final = Verdict.FAILED, any(_is_new(service, one.last) for one in failed)
    elif len(done) == len(slots) == wanted:
        verdict, is_final = Verdict.CONVERGED, _is_done_for_good(service, done)
    else:
        verdict = Verdict.WAITING
    some_run = any(one.standing is SlotState.RUNNING for one in slots)
    what = "complete" if services.is_job(service) or (done and not some_run) else "running"
    rests_on = frozenset(one.last.id for one in slots)
    renewed = sum(_is_new(service, one.last) for one in done)
    return Progress(
        verdict,
        len(done),
        wanted,
        _states(service, found),
        reasons,
        what,
        is_final,
        rests_on,
        culprit,
        renewed,
    )


def _wanted(service: api.Service, slots: Sequence[_Slot]) -> int:
    if services.is_replicated(service):
        return service.spec.replicated.replicas
    if services.is_replicated_job(service):
        return service.spec.replicated_job.total_completions
    return len(slots)  # the manager makes a task for each node that fits


def _is_done_for_good(service: api.Service, done: Sequence[_Slot]) -> bool:
    """Nothing is left that could end yet; and all of it is of the service as it is now."""
    if services.is_replicated_job(service) or services.update_ended(service):
        return True  # the manager has watched what an update made
    if services.is_replicated(service) and not done:
        return True
    return bool(done) and all(
        one.standing is SlotState.COMPLETE and _is_new(service, one.last) for one in done
    )


def _slots(
    service: api.Service,
    found: Iterable[api.Task],
    node_ids: Collection[str],
    steady: Collection[str],
) -> list[_Slot]:
    per_node, run = services.is_per_node(service), services.job_iteration(service)
    grouped: defaultdict[int | str, list[api.Task]] = defaultdict(list)
    for task in sorted(found, key=_age):
        if task.desired_state == _State.REMOVE:
            continue
        if services.is_job(service) and task.job_iteration.index != run:
            continue
        if not per_node or task.node_id in node_ids:
            grouped[task.node_id if per_node else task.slot].append(task)
    standings = (_slot(service, there, steady) for there in grouped.values())
    return [one for one in standings if one is not None]


def _slot(service: api.Service, there: Sequence[api.Task], steady: Collection[str]) -> _Slot | None:
    """The state of a slot with these tasks, the oldest first; None for an abandoned slot."""
    goal = _State.COMPLETE if services.is_job(service) else _State.RUNNING
    wanted = [one for one in there if one.desired_state <= goal]
    last = there[-1]
    if not wanted or (goal == _State.COMPLETE and last.status.state == goal):
        return _outcome(service, last)
    last = wanted[-1]
    if _waits_in_vain(last):
        return _Slot(SlotState.FAILED, last)
    ended = [one for one in there if one.status.state in _OUTCOMES and one.desired_state > goal]
    ended = [task for task in ended if not tasks.was_skipped(task)]
    runs = last.status.state == _State.RUNNING and not tasks.is_unreachable(last)
    if not (runs and last.id in steady):
        if _is_loop(service, ended, last):
            return _Slot(SlotState.FAILED, ended[-1], loops=True)
        if ended and _comes_late(service, last) and _is_new(service, ended[-1]):
            return _outcome(service, ended[-1])
    if runs and len(wanted) == 1 and goal == _State.RUNNING:
        return _Slot(SlotState.RUNNING, last)
    return _Slot(SlotState.PENDING, last)


def _waits_in_vain(task: api.Task) -> bool:
    """It asks for what this version does not have."""
    is_new = task.status.state == _State.NEW
    return is_new and task.status.err.startswith(networks.UNAVAILABLE)


def _outcome(service: api.Service, last: api.Task) -> _Slot | None:
    if last.status.state == _State.COMPLETE:
        return _Slot(SlotState.COMPLETE, last)
    if last.status.state not in _FAILED:
        return None  # it was asked to stop
    if services.is_per_node(service) and not _is_new(service, last):
        return None  # its node does not fit any more
    return _Slot(SlotState.FAILED, last)


def _is_loop(service: api.Service, ended: Sequence[api.Task], successor: api.Task) -> bool:
    """They end soon after their start, one after another; the history may be short.

    What a node refuses, it refuses the next time too.
    """
    mine = [one for one in ended if _is_new(service, one)]
    if mine and mine[-1].status.state == _State.REJECTED:
        return True
    soon = 2 * defaults.monitor(service.spec.update) + _START_SECONDS
    quick = list(takewhile(lambda one: _ended_within(soon, one), reversed(mine)))
    count = len(quick)
    if mine and count == len(mine):
        count = max(count, int(successor.annotations.labels.get(labels.RESTART_ATTEMPT, 0)))
    allowed = min(service.spec.task.restart.max_attempts, _MOST_ATTEMPTS)
    return count >= max(CRASH_LOOP_THRESHOLD, allowed + 1)


def _ended_within(seconds: float, task: api.Task) -> bool:
    return tasks.lived_seconds(task) < seconds and not tasks.lost_engine(task)


def _comes_late(service: api.Service, successor: api.Task) -> bool:
    waits = successor.desired_state == _State.READY
    return waits and defaults.restart_delay(service.spec.task) >= _LATE_SECONDS


def _is_new(service: api.Service, task: api.Task) -> bool:
    """Of the service as it is now; of a job only tasks of its present run are looked at."""
    return services.is_job(service) or task.spec_version.index == service.spec_version.index


def _states(service: api.Service, found: Iterable[api.Task]) -> dict[str, int]:
    goal = _State.COMPLETE if services.is_job(service) else _State.RUNNING
    wanted = [one for one in found if one.desired_state <= goal]
    return dict(Counter(tasks.state_name(one.status.state) for one in wanted))


def _reasons(slots: Iterable[_Slot]) -> tuple[str, ...]:
    return tuple(filter(None, dict.fromkeys(map(_reason, slots))))


def _reason(slot: _Slot) -> str:
    if slot.loops and slot.last.status.state == _State.COMPLETE:
        return (
            "its program ends with 0 soon after each start: it goes into the background, or has"
            " nothing to do (--restart-condition on-failure lets it end)"
        )
    return slot.last.status.err


def _named(message: str, found: Iterable[api.Task]) -> api.Task | None:
    """The task whose id the manager's message has."""
    return next((one for one in found if one.id and one.id in message), None)


def _last_failure(found: Iterable[api.Task]) -> api.Task | None:
    return _newest(one for one in found if one.status.state in _FAILED)


def _newest(found: Iterable[api.Task]) -> api.Task | None:
    return max(found, key=tasks.since, default=None)


def _age(task: api.Task) -> tuple[float, float]:
    return tasks.created(task), tasks.since(task)
