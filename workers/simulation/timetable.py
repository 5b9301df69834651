"""The due times of the simulated schedules, computed without the product's cron parser.

Each due time must get one run, on time, or an entry with a reason in the job's record.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from functools import partial
from typing import Final
from zoneinfo import ZoneInfo

from swarmd import api
from swarmd.api import times
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from workers.simulation import coverage
from workers.simulation.clock import SimulatedClock
from workers.simulation.disk import Disk
from workers.simulation.invariants import Violations

_LATE_SECONDS: Final = 10.0  # allows for a slow disk, and for the retry of a failed write
_CLOCK_DETECTION_SECONDS: Final = 21.0  # the longest that a leader takes to notice a jump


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
class _Progress:
    due: float = math.inf
    """The first time that has had neither a run nor a reason."""
    busy_until: float = 0.0


class DueTimes:
    """The progress of each version of a scheduled job, according to the leader's clock."""

    def __init__(self, clock: SimulatedClock, disk: Disk) -> None:
        self.led_since = 0.0
        self._clock = clock
        self._disk = disk
        self._progress: dict[tuple[str, int], _Progress] = {}

    def is_due(self, job: api.Service, started: api.Service) -> bool:
        """Return whether the clock allows the run with which `job` becomes `started`."""
        now = _processed_until(started) if self._has_clock_jumped() else self._clock.now()
        return self._read(job).due <= now

    def is_overdue(self, job: api.Service) -> bool:
        """Return whether a due time has been left alone, although nothing blocks it."""
        progress = self._read(job)
        if runs.active(job) and job.spec.annotations.labels.get(labels.CRON_OVERLAP) != "replace":
            return False
        return self._clock.now() > max(progress.due, progress.busy_until) + _LATE_SECONDS

    def check(self, new: api.Service, old: api.Service, *, has_run: bool) -> Violations:
        """Check a change, which gives the first due time its run if it `has_run`."""
        progress, now = self._read(old), self._clock.now()
        due, name = progress.due, new.spec.annotations.name
        if has_run:
            due = next_after(old, due)
        for entry in (entry for entry in new.runs.entries if entry not in old.runs.entries):
            is_reason = entry.outcome in runs.NOT_RUN and entry.reason
            if is_reason and entry.due_at <= due <= entry.ended_at:
                due = next_after(old, entry.ended_at)
        is_moved = _processed_until(new) != _processed_until(old)
        if is_moved or _timing(new) != _timing(old):
            until = _processed_until(new) if is_moved else now
            yield from self._check_step(old, due, until)
            due = next_after(new, until)
        if runs.active(old) and not runs.active(new):
            progress = _Progress(progress.due, now)
        if due != progress.due and new.spec == old.spec and self._is_stable():
            is_busy = progress.due <= progress.busy_until or runs.active(old)
            if self.is_overdue(old) and not is_busy:
                yield "runs", f"{name} is {now - progress.due:.1f} s late under a stable leader"
            elif not (has_run or is_busy) and due > progress.due:
                yield "runs", f"{name} passes over {progress.due}, although nothing blocks it"
        self._progress[new.id, new.meta.version.index] = _Progress(due, progress.busy_until)

    def _check_step(self, job: api.Service, due: float, until: float) -> Violations:
        coverage.evaluate("runs")
        name, previous = job.spec.annotations.name, _processed_until(job)
        if due <= until:
            yield "runs", f"{name} has neither a run nor a reason for {due}"
        if until < previous <= self._clock.now() - _LATE_SECONDS and not self._has_clock_jumped():
            yield "runs", f"{name} returns to {until}, although the clock has not"

    def _read(self, job: api.Service) -> _Progress:
        if labels.CRON not in job.spec.annotations.labels:
            return _Progress()  # A change that was not committed may have had the same version.
        return self._progress.get((job.id, job.meta.version.index), _Progress())

    def _has_clock_jumped(self) -> bool:
        return self._clock.monotonic() < self._clock.stepped_at + _CLOCK_DETECTION_SECONDS

    def _is_stable(self) -> bool:
        since = max(
            self.led_since,
            self._disk.last_full_at + _LATE_SECONDS,
            self._clock.stepped_at + _CLOCK_DETECTION_SECONDS,
        )
        is_stable = self._clock.monotonic() > since + _LATE_SECONDS
        return coverage.applies("runs", {"delay after a fault": not is_stable})


def next_after(job: api.Service, moment: float) -> float:
    """Return the next due time, which is infinite without an active schedule."""
    if (timing := _timing(job)) is None or moment == math.inf:
        return math.inf
    expression, zone = timing
    return SCHEDULES[expression](moment, ZoneInfo(zone))


def _timing(job: api.Service) -> tuple[str, str] | None:
    job_labels, size = job.spec.annotations.labels, job.spec.replicated_job
    is_empty = job.spec.HasField("replicated_job") and 0 in (
        size.max_concurrent,
        size.total_completions,
    )
    if is_empty or labels.CRON not in job_labels or job_labels.get(labels.CRON_PAUSED) == "true":
        return None
    return job_labels[labels.CRON], job_labels.get(labels.CRON_TIMEZONE, "UTC")


def _processed_until(job: api.Service) -> float:
    return times.seconds(job.job_status.last_execution)
