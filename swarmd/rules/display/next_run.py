"""Describe the next run of a scheduled service."""

import time

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels


def format_next_run(service: api.Service, now: float) -> str:
    """Return the next run in local time, or an empty string if the service has no schedule."""
    due = find_next_run(service, now)
    if isinstance(due, str):
        return due
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(due)).removesuffix(":00")


def find_next_run(service: api.Service, now: float) -> float | str:
    """Return a future time, "now", "paused" or "never", or "" if the service has no schedule."""
    keys = service.spec.annotations.labels
    is_scheduled = labels.CRON in keys or labels.CRONJOB in keys
    return _find_scheduled_run(service, now) if is_scheduled else ""


def _find_scheduled_run(service: api.Service, now: float) -> float | str:
    # These modules add about 10% to the import time, and few services have a schedule.
    from swarmd.rules.jobs import due_times, runs, schedules  # noqa: PLC0415

    try:
        schedule = schedules.read(service.spec)
    except InvalidArgumentError:  # an early release has stored an invalid schedule
        return "never"
    if schedule is None:
        return ""
    if schedule.paused:
        return "paused"
    if runs.has_schedule(service):
        due = due_times.next_at(service, schedule, now)
        if (
            due
            and due <= now
            and runs.active(service)
            and schedule.overlap is schedules.Overlap.SKIP
        ):
            due = schedule.next_after(now)
    else:
        due = schedule.next_after(now)
    if due is None:
        return "never"
    return "now" if due <= now else due
