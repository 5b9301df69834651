"""State transitions of a scheduled job.

When a run is due, it starts if the job is idle. Otherwise the overlap policy skips it, queues it or
replaces the active run. A run ends when its tasks finish, and fails if it times out.

All state is stored in the service, except `led_since`, the time when this manager became the
leader. A timeout counts from then at the earliest, because the run may have ended unreported
during an outage, or may have to start over.
"""

from swarmd import api
from swarmd.api import times
from swarmd.api.conditions import UpdateCondition
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import BY_SCHEDULE
from swarmd.rules.jobs.schedules import Overlap, Schedule


def step(
    service: api.Service, schedule: Schedule, result: str | None, now: float, led_since: float
) -> api.Service | None:
    """Return an updated copy of the service, or None if nothing needs to change.

    `result` is the outcome of the active run: None if it is unfinished, "" if it succeeded, or the
    reason why it failed.
    """
    updated = api.Service()
    updated.CopyFrom(service)
    if runs.is_ahead(service, schedule, now):
        runs.reset_schedule(updated, now)
        return updated
    if runs.is_running(service):
        failure = result or _timeout_error(service, schedule, now, led_since)
        if failure or result is not None:
            runs.end(updated, now, failure)
            return updated
    due = runs.next_at(service, schedule, now)
    if due is None or due > now:
        return None
    if not runs.is_running(service):
        runs.begin(updated, now, BY_SCHEDULE)
    elif schedule.overlap is Overlap.REPLACE:
        condition = UpdateCondition.RUN_REPLACES
        if condition.holds(service.update_status):
            condition = UpdateCondition.RUN_REPLACES_AGAIN
        runs.begin(updated, now, condition.text(BY_SCHEDULE))
    elif not runs.report_overlap(updated, schedule):
        return None
    return updated


def fail_if_next_is_due(
    service: api.Service, schedule: Schedule, reason: str, now: float
) -> api.Service | None:
    """End a run that only waits for a node, so that it does not block runs on the other nodes."""
    due = runs.next_at(service, schedule, now)
    if due is None or due > now:
        return None
    updated = api.Service()
    updated.CopyFrom(service)
    overlapped = not runs.report_overlap(updated, schedule)
    # A run that was idle when the next one became due ends before that, or it would be skipped.
    runs.end(updated, now if overlapped else due - 0.001, reason)
    return updated


def wake_at(service: api.Service, schedule: Schedule, now: float, led_since: float) -> float | None:
    """Return the time of the next run or timeout, if any."""
    deadlines = runs.next_at(service, schedule, now), _timeout_at(service, schedule, led_since)
    return min(
        (deadline for deadline in deadlines if deadline is not None and deadline > now),
        default=None,
    )


def _timeout_at(service: api.Service, schedule: Schedule, led_since: float) -> float | None:
    if schedule.timeout_seconds is None or not runs.is_running(service):
        return None
    return max(runs.started_at(service), led_since) + schedule.timeout_seconds


def _timeout_error(service: api.Service, schedule: Schedule, now: float, led_since: float) -> str:
    deadline = _timeout_at(service, schedule, led_since)
    if deadline is None or now < deadline:
        return ""
    return f"timed out after {times.format_duration(schedule.timeout_seconds or 0)}"
