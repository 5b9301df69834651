"""When a service runs next by its schedule, in words (pure)."""

from swarmd import api
from swarmd.api import labels
from swarmd.errors import InvalidArgumentError


def format_next_run(service: api.Service, now: float) -> str:
    """`2026-12-24 03:00`, by this host's clock; nothing where it has no schedule."""
    told = service.spec.annotations.labels
    return _by_schedule(service, now) if labels.CRON in told or labels.CRONJOB in told else ""


def _by_schedule(service: api.Service, now: float) -> str:
    # A tenth of what a list would import, and few services have a schedule.
    from datetime import datetime  # noqa: PLC0415

    from swarmd.api import runs, schedules  # noqa: PLC0415

    try:
        schedule = schedules.read(service.spec)
    except InvalidArgumentError:  # a manager of before let it pass
        return "never"
    if schedule is None:
        return ""
    if schedule.paused:
        return "paused"
    if runs.has_schedule(service):
        at = runs.next_at(service, schedule, now)
    else:
        at = schedule.next_after(now)
    if at is None:
        return "never"
    if at <= now:
        return "now"
    moment = datetime.fromtimestamp(at).astimezone()
    return moment.strftime("%Y-%m-%d %H:%M:%S").removesuffix(":00")
