"""Read and validate a service's schedule.

Jobs use the `swarmd.cron` labels. The `swarm.cronjob.*` labels of swarm-cronjob are also supported;
services that use them are not jobs, but global or replicated with zero replicas.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, TypeVar

from swarmd import api
from swarmd.rules import labels
from swarmd.rules.jobs import calendars
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import BOOLEAN, Missed, Overlap, integer
from swarmd.rules.settings.options import InvalidOptionError

__all__ = ["Missed", "Overlap", "Schedule", "check", "is_for_swarm_cronjob", "read"]

_MODES: Final = ("replicated_job", "global_job")
_MAX_REPLICAS: Final = 1000
_SCHEDULE: Final = "swarm.cronjob.schedule"
_SKIP_RUNNING: Final = "swarm.cronjob.skip-running"
_REPLICAS: Final = "swarm.cronjob.replicas"
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Schedule:
    """A parsed schedule and its policies."""

    text: str
    """The original cron expression."""
    next_after: calendars.NextAfter
    overlap: Overlap = Overlap.SKIP
    missed: Missed = Missed.RUN
    keep: int | None = None
    """The number of finished runs that keep their tasks. None uses the task history limit."""
    timeout_seconds: float | None = None
    paused: bool = False
    on_failure: str = ""
    replicas: int = 1
    """The number of tasks per run, for swarm-cronjob services."""


def read(spec: api.ServiceSpec) -> Schedule | None:
    """Return the service's schedule, if any. Raise InvalidArgumentError for an invalid label."""
    if labels.CRON in spec.annotations.labels:
        return _from_options(options.of_service(spec))
    if _get(spec.annotations.labels, labels.CRONJOB, BOOLEAN.parse, "false"):
        return _from_swarm_cronjob(spec.annotations.labels)
    return None


def is_for_swarm_cronjob(service: api.Service | None) -> bool:
    """Return whether this is a non-job service that is scheduled with swarm-cronjob's labels."""
    if service is None or service.spec.WhichOneof("mode") in _MODES:
        return False
    service_labels = service.spec.annotations.labels
    try:
        return labels.CRON not in service_labels and _get(
            service_labels, labels.CRONJOB, BOOLEAN.parse, "false"
        )
    except InvalidOptionError:
        return False


def check(spec: api.ServiceSpec, now: float) -> None:
    """Raise InvalidOptionError for a schedule that would never run, or not as intended."""
    schedule = read(spec)
    service_labels = spec.annotations.labels
    for label, text in sorted(service_labels.items()):
        if not label.startswith(f"{labels.CRON}."):
            continue
        if label not in options.BY_LABEL:
            raise InvalidOptionError(label, text, f"unknown option{options.suggestion(label)}")
        if labels.CRON not in service_labels:
            raise InvalidOptionError(label, text, f"requires {labels.CRON} (--schedule)")
    if schedule is None:
        return
    label = labels.CRON if labels.CRON in service_labels else _SCHEDULE
    if label == labels.CRON and spec.WhichOneof("mode") not in _MODES:
        reason = "only jobs can have a schedule; use mode replicated-job or global-job"
        raise InvalidOptionError(label, schedule.text, reason)
    if schedule.next_after(now) is None:
        raise InvalidOptionError(label, schedule.text, "no date matches this schedule")


def _from_options(values: options.ServiceOptions) -> Schedule:
    for option, text in values.invalid.items():
        if option.scope is options.Scope.SCHEDULE:
            option.parse(text)  # raises, so the job does not run
    return Schedule(
        text=values.schedule,
        next_after=calendars.read(values.schedule, values.schedule_timezone),
        overlap=values.schedule_overlap,
        missed=values.schedule_missed,
        keep=values.schedule_keep,
        timeout_seconds=values.schedule_timeout,
        paused=values.schedule_paused,
        on_failure=values.schedule_on_failure,
    )


def _from_swarm_cronjob(service_labels: Mapping[str, str]) -> Schedule:
    """Emulate swarm-cronjob, which replaces active runs by default and skips missed ones."""
    skips = _get(service_labels, _SKIP_RUNNING, BOOLEAN.parse, "false")
    return Schedule(
        text=service_labels.get(_SCHEDULE, ""),
        next_after=_get(service_labels, _SCHEDULE, calendars.read, ""),
        overlap=Overlap.SKIP if skips else Overlap.REPLACE,
        missed=Missed.SKIP,
        replicas=max(1, _get(service_labels, _REPLICAS, integer(0, _MAX_REPLICAS).parse, "1")),
    )


def _get(
    service_labels: Mapping[str, str], label: str, parse: Callable[[str], _T], default: str
) -> _T:
    text = service_labels.get(label, default)
    try:
        return parse(text.strip())
    except ValueError as error:
        raise InvalidOptionError(label, text, error) from error
