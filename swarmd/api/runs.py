"""The runs of a job that has a schedule, as its service tells of them (pure).

Where other services say how their last update went, such a job says how its last run went: Docker's
clients show it, and managers of the first release keep it. In its job status stand the number of
the run, and the moment until which all that was due is dealt with.

What begins, ends or changes one changes a service that is the caller's own.
"""

from typing import Final

from swarmd import api
from swarmd.api import labels, options, services, times
from swarmd.api.schedules import Missed, Overlap, Schedule

LATE_SECONDS: Final = 60.0
"""What was due so long ago was missed; a change of leaders takes less."""

CLOCK_JUMP_SECONDS: Final = 3 * 3600.0
"""A clock that is set by more than that was wrong, as cron has it: the new time counts at once."""

BY_SCHEDULE: Final = "by its schedule"
BY_COMMAND: Final = "by command"
RUN: Final = "run "
"""Begins what is told of a run: its number follows."""
WAITS: Final = "no run yet: it waits for its schedule"
_TIMES: Final = (labels.CRON, labels.CRON_TIMEZONE, labels.CRON_PAUSED)
_State = api.UpdateStatus.UpdateState
_SKIPS: Final = "; what is due meanwhile is skipped"
_QUEUES: Final = "; the next one begins when it ends"


def has_schedule(service: api.Service | None) -> bool:
    """Its tasks run by the clock alone."""
    return services.is_job(service) and labels.CRON in service.spec.annotations.labels  # type: ignore[union-attr]


def is_running(service: api.Service) -> bool:
    """A run of it began, and has not ended."""
    return service.update_status.state == _State.UPDATING


def is_failure_hook(task: api.Task) -> bool:
    """It belongs to no run, but to the failure of one."""
    return labels.FAILURE_HOOK in task.annotations.labels


def has_failed(service: api.Service) -> bool:
    """Its last run did."""
    return has_schedule(service) and service.update_status.state == _State.PAUSED


def is_idle(service: api.Service) -> bool:
    """It is between two runs: none of its tasks is to run."""
    return has_schedule(service) and not is_running(service)


def oldest_kept(service: api.Service) -> int | None:
    """The first run that keeps its tasks; None where the cluster's history says."""
    keep = options.of_service(service.spec).schedule_keep
    if not has_schedule(service) or keep is None:
        return None
    return services.job_iteration(service) - keep + (not is_running(service))


def started_at(service: api.Service) -> float:
    return times.seconds(service.update_status.started_at)


def next_at(service: api.Service, schedule: Schedule, now: float) -> float | None:
    """When it runs next; where that is not after `now`, a run is due. None: never, or not yet."""
    if schedule.paused:
        return None
    due = schedule.next_after(_dealt_with_until(service))
    ended = times.seconds(service.update_status.completed_at)
    if due is not None and due <= ended:  # while a run was at work
        if schedule.overlap is Overlap.QUEUE:
            return due
        if schedule.overlap is Overlap.SKIP:
            due = schedule.next_after(ended)
    if due is not None and due < now - LATE_SECONDS and schedule.missed is Missed.SKIP:
        due = schedule.next_after(now - LATE_SECONDS)
    return due


def wait_for_first(service: api.Service) -> None:
    """It was made just now: Docker's clients then see that nothing is to be waited for."""
    service.update_status.state = _State.COMPLETED
    service.update_status.message = WAITS


def begin(service: api.Service, now: float, cause: str) -> int:
    """Begin the next run, for that cause; its number."""
    job, status = service.job_status, service.update_status
    job.job_iteration.index += 1
    job.last_execution.CopyFrom(times.timestamp(now))
    status.Clear()
    status.state = _State.UPDATING
    status.started_at.CopyFrom(times.timestamp(now))
    status.message = f"{RUN}{job.job_iteration.index} began {cause}"
    return job.job_iteration.index


def end(service: api.Service, now: float, failure: str = "") -> None:
    """End the run that is at work; `failure` says why it failed, where it did."""
    status = service.update_status
    took = times.format_duration(max(0.0, now - started_at(service)))
    what = f"{RUN}{services.job_iteration(service)} {'failed' if failure else 'completed'}"
    status.state = _State.PAUSED if failure else _State.COMPLETED
    status.completed_at.CopyFrom(times.timestamp(now))
    status.message = f"{what} after {took}{f': {failure}' if failure else ''}"


def report_overlap(service: api.Service, schedule: Schedule) -> bool:
    """Have the run at work tell what becomes of those due meanwhile; False if it does already."""
    told = _QUEUES if schedule.overlap is Overlap.QUEUE else _SKIPS
    if service.update_status.message.endswith(told):
        return False
    service.update_status.message += told
    return True


def is_ahead(service: api.Service, schedule: Schedule, now: float) -> bool:
    """It was dealt with by a clock that was wrong, or so far ahead that several runs would lack.

    One at the most is left out: a job at a fixed time does not run twice, as cron has it, and one
    that runs every minute goes on.
    """
    until = _dealt_with_until(service)
    if until <= now or until > now + CLOCK_JUMP_SECONDS:
        return until > now
    first = schedule.next_after(now)
    second = None if first is None else schedule.next_after(first)
    return second is not None and second <= until


def reset_schedule(service: api.Service, now: float) -> None:
    """Whatever was due until now is nobody's concern: its schedule is another, or the clock is.

    A run that began or ended later than now did so just now.
    """
    service.job_status.last_execution.CopyFrom(times.timestamp(now))
    status = service.update_status
    for moment in (status.started_at, status.completed_at):
        if times.seconds(moment) > now:
            moment.CopyFrom(times.timestamp(now))


def take_spec(service: api.Service, old: api.Service, now: float) -> None:
    """What it means for its runs that it has another spec than the `old` one.

    A forced update begins a run, as with any job; any other leaves the clock to do so.
    """
    if service.spec.task.force_update != old.spec.task.force_update:
        begin(service, now, BY_COMMAND)
    elif not has_schedule(old):
        _take_over(service, old, now)
    else:
        service.update_status.CopyFrom(old.update_status)
        if not is_running(old):
            service.update_status.state = _State.COMPLETED  # else clients report a failed update
        if _when(service) != _when(old):
            reset_schedule(service, now)


def _take_over(service: api.Service, old: api.Service, now: float) -> None:
    """What it began when it had no schedule may be at work still; if not, that is seen soon."""
    status = service.update_status
    status.Clear()
    status.state = _State.UPDATING
    status.started_at.CopyFrom(old.job_status.last_execution)
    status.message = f"{RUN}{services.job_iteration(service)} began before there was a schedule"
    reset_schedule(service, now)


def _when(service: api.Service) -> list[str]:
    told = service.spec.annotations.labels
    return [told.get(name, "") for name in _TIMES]


def _dealt_with_until(service: api.Service) -> float:
    return times.seconds(service.job_status.last_execution) or times.seconds(
        service.meta.created_at
    )
