"""Format the next run time of a scheduled service."""

from swarmd import api
from swarmd.api import labels
from swarmd.errors import InvalidArgumentError


def format_next_run(service: api.Service, now: float) -> str:
    """Return the next run in local time, or an empty string if the service has no schedule."""
    keys = service.spec.annotations.labels
    is_scheduled = labels.CRON in keys or labels.CRONJOB in keys
    return _format_scheduled_run(service, now) if is_scheduled else ""


def _format_scheduled_run(service: api.Service, now: float) -> str:
    # These modules add about 10% to the import time, and few services have a schedule.
    from datetime import datetime  # noqa: PLC0415

    from swarmd.api.jobs import runs, schedules  # noqa: PLC0415

    try:
        schedule = schedules.read(service.spec)
    except InvalidArgumentError:  # an older manager accepted an invalid schedule
        return "never"
    if schedule is None:
        return ""
    if schedule.paused:
        return "paused"
    if runs.has_schedule(service):
        due = runs.next_at(service, schedule, now)
    else:
        due = schedule.next_after(now)
    if due is None:
        return "never"
    if due <= now:
        return "now"
    moment = datetime.fromtimestamp(due).astimezone()
    return moment.strftime("%Y-%m-%d %H:%M:%S").removesuffix(":00")
