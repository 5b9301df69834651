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
from swarmd.rules.jobs import runs, schedules
from swarmd.rules.jobs.schedules import Missed
from swarmd.rules.lifecycle import stopping, task_restarts
from swarmd.rules.settings import options

_UNKNOWN: Final = "outcome unknown: the cluster was restored from a backup"


def skip(service: api.Service, own: Sequence[api.Task], now: float) -> Iterator[tuple[str, Any]]:
    """Skip a service's runs in place, and yield each changed object with its kind."""
    is_job = runs.has_schedule(service)
    is_script = task_restarts.is_manual_script(service)
    if not (is_job or is_script or schedules.is_for_swarm_cronjob(service)):
        return
    unfinished = [task for task in own if tasks.is_wanted_job(task) and not tasks.is_terminal(task)]
    for task in unfinished:
        task.desired_state = api.TaskState.SHUTDOWN
        if not is_job:  # Its slot would be filled again after any other end.
            task.status.state, task.status.message = api.TaskState.COMPLETE, _UNKNOWN
        yield "task", task
    if is_script:
        return
    is_active = runs.is_running(service) if is_job else bool(unfinished)
    skipped_until = _find_skipped_until(service, now)
    if is_job and runs.is_running(service):
        runs.end(service, now)
        service.update_status.message = f"{runs.RUN}{services.job_iteration(service)}: {_UNKNOWN}"
    if is_job and skipped_until is not None:
        runs.reset_schedule(service, skipped_until)
    if is_active or skipped_until is not None:
        yield "service", service  # The schedule of swarm-cronjob continues from this update.


def _find_skipped_until(service: api.Service, now: float) -> float | None:
    """Return the time from which the schedule continues, or None if no run is due."""
    try:
        schedule = schedules.read(service.spec)
    except InvalidArgumentError:  # This host may lack the time zone until it is installed.
        return None if stopping.is_stopped(service.spec) else now
    assert schedule is not None
    if runs.has_schedule(service):
        due = runs.next_at(service, replace(schedule, missed=Missed.RUN), now)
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
