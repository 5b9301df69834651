"""Decide which due times of a schedule get a run, and record why the others get none.

The job status has the time until which the schedule has been processed.
"""

from collections.abc import Iterator
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.errors import InvalidArgumentError
from swarmd.rules.jobs import runs, schedules
from swarmd.rules.jobs.runs import Run
from swarmd.rules.jobs.schedules import Missed, Overlap, Schedule
from swarmd.rules.settings import options

LATE_SECONDS: Final = 60.0
"""A run that is overdue by more than this was missed. A leader change takes less time."""

CLOCK_JUMP_SECONDS: Final = 3 * 3600.0
"""As in cron, a larger step back is a correction, and the new time applies immediately."""

_LONG_RUN_SECONDS: Final = 2 * 3600.0
_MAX_RUN_SECONDS: Final = 24 * 3600.0
BUSY: Final = "the previous run was still active"
_DOWN: Final = "swarmd was not running, or could not record a run"


def read_schedule(service: api.Service | None) -> Schedule | None:
    """Return a job's schedule, unless it is invalid, as a stored one can be."""
    if service is None or not runs.has_schedule(service):
        return None
    try:
        return schedules.read(service.spec)
    except InvalidArgumentError:
        return None


def next_at(service: api.Service, schedule: Schedule, now: float) -> float | None:
    """Return the time of the next run, or None if the schedule is paused or exhausted.

    A time at or before `now` means that a run is due.
    """
    if schedule.paused or runs.is_disabled(service.spec):
        return None
    passed = (entry.ended_at for entry in find_not_run(service, schedule, now))
    return schedule.next_after(max(passed, default=_processed_until(service)))


def find_not_run(service: api.Service, schedule: Schedule, now: float) -> Iterator[Run]:
    """Yield the due times that the policies pass over, and that are not recorded yet."""
    last = runs.last(service) or Run(outcome=Run.UNKNOWN)
    is_blocked = last.outcome == Run.ACTIVE and schedule.overlap is not Overlap.REPLACE
    if is_blocked or schedule.paused or runs.is_disabled(service.spec):
        return
    due = schedule.next_after(_processed_until(service))
    if due is not None and due <= last.ended_at:
        if schedule.overlap is Overlap.QUEUE:
            return
        if schedule.overlap is Overlap.SKIP:
            yield _not_run(Run.SKIPPED, due, last.ended_at, BUSY)
            due = schedule.next_after(last.ended_at)
    if due is not None and due < now - LATE_SECONDS and schedule.missed is Missed.SKIP:
        yield _not_run(Run.MISSED, due, now - LATE_SECONDS, _DOWN)


def pass_over(service: api.Service, entry: Run) -> None:
    """Record due times that get no run, and continue the schedule after them."""
    runs.add_not_run(service, entry)
    service.job_status.last_execution.CopyFrom(times.timestamp(entry.ended_at))


def discard(service: api.Service, schedule: Schedule | None, now: float, reason: str) -> None:
    """Continue from `now`, and record why the times that `schedule` had until then get no run."""
    due = schedule.next_after(_processed_until(service)) if schedule else None
    if due is not None and due <= now:
        runs.add_not_run(service, _not_run(Run.SKIPPED, due, now, reason))
    service.job_status.last_execution.CopyFrom(times.timestamp(now))


def begin(service: api.Service, schedule: Schedule, due: float, now: float, revision: int) -> None:
    """Start the run of a due time. It stands for any later ones that have passed as well."""
    previous, following = runs.last(service), schedule.next_after(due)
    runs.begin(service, Run.SCHEDULE, now, revision, due)
    if following is None or following > now:
        return
    if previous and previous.outcome != Run.REPLACED and following <= previous.ended_at:
        runs.add_not_run(service, _not_run(Run.SKIPPED, following, now, BUSY))
    else:
        runs.add_not_run(service, _not_run(Run.MISSED, following, now, _DOWN))


def overdue_at(service: api.Service) -> float | None:
    """Return when an unfinished run will count as hung.

    A frequent job may miss one due time. A monthly one must not hang for two months.
    """
    run = runs.active(service) if runs.has_schedule(service) else None
    schedule = read_schedule(service) if run else None
    if run is None or schedule is None or schedule.paused:
        return None
    if keeps_being_replaced(service):
        return run.started_at
    first = schedule.next_after(_processed_until(service))
    second = None if first is None else schedule.next_after(first)
    limits = [] if second is None else [second]
    if first is not None:
        limits.append(max(first, run.started_at + _LONG_RUN_SECONDS))
    if not options.of_service(service.spec).schedule_timeout:
        limits.append(run.started_at + _MAX_RUN_SECONDS)
    return min(limits, default=None)


def keeps_being_replaced(service: api.Service) -> bool:
    """Return whether the last two due times have each replaced a run."""
    last = [run for run in runs.read(service).entries if run.outcome not in runs.NOT_RUN][-3:]
    return [run.outcome for run in last] == [Run.REPLACED, Run.REPLACED, Run.ACTIVE] and all(
        run.cause == Run.SCHEDULE for run in last[1:]
    )


def is_ahead(service: api.Service, schedule: Schedule, now: float) -> bool:
    """Return whether the clock was set back far enough that the schedule must be reset.

    This applies after a large jump, or if waiting would skip more than one run. As in cron, a job
    with a fixed time then does not run twice, and a job that runs every minute keeps running.
    """
    until = _processed_until(service)
    if schedule.overlap is Overlap.SKIP and (last := runs.last(service)):
        until = max(until, last.ended_at)
    if until <= now or until > now + CLOCK_JUMP_SECONDS:
        return until > now
    first = schedule.next_after(now)
    second = None if first is None else schedule.next_after(first)
    return second is not None and second <= until


def reset(service: api.Service, now: float) -> None:
    """Continue from `now` after the clock was set back, and move later times to it."""
    service.job_status.last_execution.CopyFrom(times.timestamp(now))
    for run in runs.edit(service).entries:
        ahead = max(0.0, max(run.started_at, run.ended_at) - now)
        if ahead and run.outcome not in runs.NOT_RUN:
            run.started_at -= ahead
            run.ended_at = min(run.ended_at, now)
    runs.publish(service)


def _not_run(outcome: runs.Outcome, first: float, until: float, reason: str) -> Run:
    return Run(cause=Run.SCHEDULE, outcome=outcome, due_at=first, ended_at=until, reason=reason)


def _processed_until(service: api.Service) -> float:
    return times.seconds(service.job_status.last_execution) or times.seconds(
        service.meta.created_at
    )
