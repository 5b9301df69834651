"""Checks that a scheduled job runs exactly once for each scheduled time.

A scheduled time counts as handled if it precedes the start of the last run, or if it was skipped
because a run was active. The next run is due at the first time that has not been handled.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import services, times
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from workers.simulation import coverage, timetable
from workers.simulation.timetable import Timetable

Violations = Iterator[tuple[str, str]]
LATE_SECONDS: Final = 10.0
"""The maximum start delay under a stable leader, which allows for a slow disk."""
_CLOCK_DETECTION_SECONDS: Final = 21.0  # the longest that a leader takes to notice a jump
_MIN_CLOCK_JUMP_SECONDS: Final = 1.0
_MISSED_SECONDS: Final = 60.0
_FREQUENT_SECONDS: Final = 21.0


@dataclass(slots=True)
class _Progress:
    handled_until: float
    """Scheduled times up to this point have been run or skipped."""
    ended_at: float = 0.0


@dataclass(slots=True)
class RunTracker:
    """The progress of each scheduled job, according to the leader's clock."""

    jobs: dict[str, _Progress] = field(default_factory=dict)
    stable_since: float = 0.0
    """The simulated time since which there has been no leader change, clock jump or full disk."""
    _clock_offset: float = 0.0

    def mark_unstable(self, now: float, seconds: float = 0.0) -> None:
        """Record that the leader may be unable to start runs for the next `seconds`."""
        self.stable_since = max(self.stable_since, now + seconds)

    def observe(self, new: api.Service, old: api.Service | None, now: float) -> Violations:
        """Record a service change and yield any violations of its schedule."""
        if not runs.has_schedule(new):
            self.jobs.pop(new.id, None)
            return
        clock = times.seconds(new.meta.updated_at)
        if abs(clock - now - self._clock_offset) > _MIN_CLOCK_JUMP_SECONDS:
            self._clock_offset = clock - now
            self.mark_unstable(now, _CLOCK_DETECTION_SECONDS)
        progress = self.jobs.get(new.id)
        if progress is None or old is None or _schedule_labels(new) != _schedule_labels(old):
            self.jobs[new.id] = _Progress(_last_execution(new) or clock)
            return
        if services.job_iteration(new) != services.job_iteration(old):
            is_forced = new.spec.task.force_update != old.spec.task.force_update
            if coverage.applies("runs", {"started by a user": is_forced}):
                yield from self._check_start(new, progress, now)
            progress.handled_until = _last_execution(new)
        elif runs.active(old) and not runs.active(new):
            progress.ended_at = times.seconds(new.update_status.completed_at)
        elif new.job_status.last_execution != old.job_status.last_execution:
            progress.handled_until = progress.ended_at = _last_execution(new)  # the clock was wrong

    def _check_start(self, job: api.Service, progress: _Progress, now: float) -> Violations:
        clock = _last_execution(job)
        name, run = job.spec.annotations.name, services.job_iteration(job)
        due = _next_due(timetable.read(job), progress)
        if due > clock:
            yield "runs", f"{name}: run {run} starts before its due time {due}"
        elif (late := self._lateness(progress, due, clock, now)) > LATE_SECONDS:
            yield "runs", f"{name}: run {run} starts {late:.1f} s late under a stable leader"
        elif clock - max(due, progress.ended_at) > LATE_SECONDS:
            coverage.exempt("runs", "late after a fault")

    def is_frequent(self, job: api.Service, since: float) -> bool:
        """Return whether the job is not paused and is due within about 20 seconds of `since`."""
        schedule = timetable.read(job)
        due = schedule.next_after(since)
        return not schedule.paused and due < since + _FREQUENT_SECONDS

    def is_overdue(self, job: api.Service, clock: float, now: float) -> bool:
        """Return whether a run is late although nothing blocks it."""
        schedule, progress = timetable.read(job), self.jobs.get(job.id)
        waits = runs.active(job) and schedule.overlap != "replace"
        if progress is None or schedule.paused or waits:
            return False
        due = _next_due(schedule, progress)
        if schedule.missed == "skip" and due < clock - _MISSED_SECONDS:
            due = schedule.next_after(clock - _MISSED_SECONDS)
        return self._lateness(progress, due, clock, now) > LATE_SECONDS

    def _lateness(self, progress: _Progress, due: float, clock: float, now: float) -> float:
        return min(clock - max(due, progress.ended_at), now - self.stable_since)


def _next_due(schedule: Timetable, progress: _Progress) -> float:
    due = schedule.next_after(progress.handled_until)
    skipped = due <= progress.ended_at and schedule.overlap == "skip"
    return schedule.next_after(progress.ended_at) if skipped else due


def _last_execution(job: api.Service) -> float:
    return times.seconds(job.job_status.last_execution)


def _schedule_labels(job: api.Service) -> list[str]:
    job_labels = job.spec.annotations.labels
    return [
        job_labels.get(name, "") for name in (labels.CRON, labels.CRON_TIMEZONE, labels.CRON_PAUSED)
    ]
