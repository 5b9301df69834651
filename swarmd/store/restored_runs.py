"""Keep a restored cluster from repeating the runs of jobs and manual scripts.

The old cluster may have finished any run that was active or queued in the backup, and any that has
become due since. All of these are skipped. Later runs cannot have happened, so one that becomes due
before the first start is an ordinary missed run.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.errors import InvalidArgumentError
from swarmd.rules.jobs import due_times, outcomes, runs, schedules
from swarmd.rules.jobs.runs import Run
from swarmd.rules.jobs.schedules import Missed
from swarmd.rules.lifecycle import stopping, task_restarts
from swarmd.rules.settings import options

_RESTORED: Final = "the cluster was restored from a backup"


def skip(service: api.Service, own: Sequence[api.Task], now: float) -> Iterator[tuple[str, Any]]:
    """Skip a service's runs in place, and yield each changed object with its kind."""
    if services.is_job(service):
        yield from _skip_job(service, own, now)
        return
    is_script = task_restarts.is_manual_script(service)
    if not (is_script or schedules.is_for_swarm_cronjob(service)):
        return
    unfinished = _shut_down(own)
    for task in unfinished:  # Its slot would be filled again after any other end.
        task.status.state = api.TaskState.COMPLETE
        task.status.message = f"outcome unknown: {_RESTORED}"
        yield "task", task
    if not is_script and (unfinished or _find_skipped_until(service, now) is not None):
        yield "service", service  # The schedule of swarm-cronjob continues from this update.


def _skip_job(
    service: api.Service, own: Sequence[api.Task], now: float
) -> Iterator[tuple[str, Any]]:
    is_scheduled = runs.is_scheduled(service)
    if not is_scheduled and runs.repeats_interrupted(service):
        return
    result = outcomes.find_result(service, outcomes.of_run(service, own), lambda _: None)
    is_active = bool(runs.active(service)) and (is_scheduled or result is None)
    skipped_until = _find_skipped_until(service, now) if runs.has_schedule(service) else None
    yield from (("task", task) for task in _shut_down(own))
    if is_active:  # A scheduled backup always contains its own run, so that is no problem.
        outcome = Run.UNKNOWN if is_scheduled else Run.INTERRUPTED
        runs.end(service, Run(outcome=outcome, reason=_RESTORED, ended_at=now))
    if skipped_until is not None:
        due_times.discard(service, due_times.read_schedule(service), skipped_until, _RESTORED)
    if is_active or skipped_until is not None:
        yield "service", service


def _shut_down(own: Sequence[api.Task]) -> list[api.Task]:
    unfinished = [task for task in own if tasks.is_wanted_job(task) and not tasks.is_terminal(task)]
    for task in unfinished:
        task.desired_state = api.TaskState.SHUTDOWN
    return unfinished


def _find_skipped_until(service: api.Service, now: float) -> float | None:
    """Return the time from which the schedule continues, or None if no run is due."""
    try:
        schedule = schedules.read(service.spec)
    except InvalidArgumentError:  # This host may lack the time zone until it is installed.
        return None if stopping.is_stopped(service.spec) else now
    assert schedule is not None
    if runs.has_schedule(service):
        due = due_times.next_at(service, replace(schedule, missed=Missed.RUN), now)
    else:
        due = schedule.next_after(times.seconds(service.meta.updated_at))
    if due is None or due > now:
        return None
    # An interval continues from its last skipped run. For any other schedule, `now` is the same.
    last = now - (now - due) % ((schedule.next_after(due) or math.inf) - due)
    return last if (schedule.next_after(last) or now) > now else now


def is_inherited(service: api.Service, *, is_same_host: bool) -> bool:
    """Return whether this host takes over a former manager's finished tasks, and so runs none."""
    if not services.is_per_node(service):
        return False
    if schedules.is_for_swarm_cronjob(service):
        return True
    runs_once = services.is_job(service) and not options.of_service(service.spec).run_at_boot
    return runs_once and is_same_host
