"""The due times of the simulated schedules, computed without the product's cron parser."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from functools import partial
from typing import Final
from zoneinfo import ZoneInfo

from swarmd import api
from swarmd.rules import labels


def _next_multiple(seconds: int, after: float, _: ZoneInfo) -> float:
    return (after // seconds + 1) * seconds


def _next_daily(at: time, after: float, zone: ZoneInfo) -> float:
    """Return when the local clock next reaches `at` for the first time on a day."""
    day = datetime.fromtimestamp(after, zone).date()
    while True:
        target = datetime.combine(day, at)
        moment = min(target.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
        while datetime.fromtimestamp(moment, zone).replace(tzinfo=None) < target:
            moment += 60  # daylight saving time skips `at`
        if moment > after:
            return moment
        day += timedelta(days=1)


SCHEDULES: Final[Mapping[str, Callable[[float, ZoneInfo], float]]] = {
    "*/5 * * * * *": partial(_next_multiple, 5),
    "*/20 * * * * *": partial(_next_multiple, 20),
    "@every 10s": lambda after, _: after + 10,
    "* * * * *": partial(_next_multiple, 60),
    "30 2 * * *": partial(_next_daily, time(2, 30)),
}


@dataclass(frozen=True, slots=True)
class Timetable:
    """The schedule of a job, which must be one of SCHEDULES, and its policies."""

    expression: str
    zone: str
    paused: bool
    overlap: str
    missed: str

    def next_after(self, moment: float) -> float:
        return SCHEDULES[self.expression](moment, ZoneInfo(self.zone))


def read(job: api.Service) -> Timetable:
    job_labels = job.spec.annotations.labels
    return Timetable(
        expression=job_labels[labels.CRON],
        zone=job_labels.get(labels.CRON_TIMEZONE, "UTC"),
        paused=job_labels.get(labels.CRON_PAUSED) == "true",
        overlap=job_labels.get(labels.CRON_OVERLAP, "skip"),
        missed=job_labels.get(labels.CRON_MISSED, "run"),
    )
