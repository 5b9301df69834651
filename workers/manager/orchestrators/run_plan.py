"""What becomes of a job that runs by the clock: a run begins, ends, or has to wait (pure).

    next one due    nothing at work     begin it
                    a run at work       skip it, queue it, or replace the one at work
    nothing due     its tasks ended     the run ended, well or not
                    it takes too long   the run failed

All of it is read from the service: another leader finds the same.
"""

from swarmd import api
from swarmd.api import runs, times
from swarmd.api.runs import BY_SCHEDULE
from swarmd.api.schedules import Overlap, Schedule


def step(
    service: api.Service, schedule: Schedule, result: str | None, now: float
) -> api.Service | None:
    """The service as it is to be from now on; None where nothing is to be done.

    `result` is what its tasks say of the run at work: why it failed, "" for well, None for not yet.
    """
    own = api.Service()
    own.CopyFrom(service)
    if runs.is_ahead(service, schedule, now):
        runs.reset_schedule(own, now)
        return own
    if runs.is_running(service):
        failure = result or _too_long(service, schedule, now)
        if failure or result is not None:
            runs.end(own, now, failure)
            return own
    due = runs.next_at(service, schedule, now)
    if due is None or due > now:
        return None
    if not runs.is_running(service):
        runs.begin(own, now, BY_SCHEDULE)
    elif schedule.overlap is Overlap.REPLACE:
        runs.begin(own, now, f"{BY_SCHEDULE}, in place of the one before")
    elif not runs.report_overlap(own, schedule):
        return None
    return own


def fail_if_next_is_due(
    service: api.Service, schedule: Schedule, reason: str, now: float
) -> api.Service | None:
    """End a run that only waits for a node, so that it does not block runs on the other nodes."""
    due = runs.next_at(service, schedule, now)
    if due is None or due > now:
        return None
    own = api.Service()
    own.CopyFrom(service)
    overlapped = not runs.report_overlap(own, schedule)
    # A run that was idle when the next one became due ends before that, or it would be skipped.
    runs.end(own, now if overlapped else due - 0.001, reason)
    return own


def wake_at(service: api.Service, schedule: Schedule, now: float) -> float | None:
    """When to look again, if nothing happens before."""
    moments = [runs.next_at(service, schedule, now)]
    if runs.is_running(service) and schedule.timeout_seconds is not None:
        moments.append(runs.started_at(service) + schedule.timeout_seconds)
    return min((one for one in moments if one is not None and one > now), default=None)


def _too_long(service: api.Service, schedule: Schedule, now: float) -> str:
    most = schedule.timeout_seconds
    if most is None or now < runs.started_at(service) + most:
        return ""
    return f"it took longer than {times.format_duration(most)}"
