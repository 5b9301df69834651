"""Every time that was due has its run, and one: kept from what services say, as commits tell it.

due      the first time after all that was seen to, by the calendar of its schedule
seen to  what was due until its last run began; while one is at work, what is skipped too
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import labels, runs, schedules, services, times
from swarmd.api.schedules import Missed, Overlap, Schedule

Violations = Iterator[tuple[str, str]]
LATE_SECONDS: Final = 10.0
"""A leader that nothing disturbs begins a run at its time; its disk may take that long."""
_CLOCK_SECONDS: Final = 21.0  # so soon a leader sees that its clock was set
_SET_SECONDS: Final = 1.0
_FREQUENT_SECONDS: Final = 21.0


@dataclass(slots=True)
class _Seen:
    until: float
    """What was due until then has its run, or is to have none."""
    ended: float = 0.0


@dataclass(slots=True)
class RunTracker:
    """What became of each time at which a job was due; times are those of the leader's clock."""

    jobs: dict[str, _Seen] = field(default_factory=dict)
    stable_since: float = 0.0
    """Since then, in seconds of the simulation, a leader does its work by a clock that is kept."""
    _ahead: float = 0.0

    def disturb(self, now: float, seconds: float = 0.0) -> None:
        """Something keeps the leader from its work until so much later."""
        self.stable_since = max(self.stable_since, now + seconds)

    def observe(self, new: api.Service, old: api.Service | None, now: float) -> Violations:
        """What is wrong with what this change says of its runs."""
        if not runs.has_schedule(new):
            self.jobs.pop(new.id, None)
            return
        clock = times.seconds(new.meta.updated_at)
        if abs(clock - now - self._ahead) > _SET_SECONDS:
            self._ahead = clock - now
            self.disturb(now, _CLOCK_SECONDS)
        seen = self.jobs.get(new.id)
        if seen is None or old is None or _when(new) != _when(old):
            self.jobs[new.id] = _Seen(_dealt_with(new) or clock)
            return
        if services.job_iteration(new) != services.job_iteration(old):
            if runs.BY_SCHEDULE in new.update_status.message:
                yield from self._begun(new, seen, now)
            seen.until = _dealt_with(new)
        elif runs.is_running(old) and not runs.is_running(new):
            seen.ended = times.seconds(new.update_status.completed_at)
        elif new.job_status.last_execution != old.job_status.last_execution:
            seen.until = seen.ended = _dealt_with(new)  # the clock was wrong

    def _begun(self, job: api.Service, seen: _Seen, now: float) -> Violations:
        clock = _dealt_with(job)
        name, run = job.spec.annotations.name, services.job_iteration(job)
        due = _next(_schedule(job), seen)
        if due is None or due > clock:
            yield "runs", f"{name}: run {run} begins, and none is due before {due}"
        elif (late := self._late(seen, due, clock, now)) > LATE_SECONDS:
            yield "runs", f"{name}: run {run} begins {late:.1f} s late, with a leader there"

    def is_frequent(self, job: api.Service, since: float) -> bool:
        """It runs every twenty seconds at least, and is not paused."""
        schedule = _schedule(job)
        due = schedule.next_after(since)
        return not schedule.paused and due is not None and due < since + _FREQUENT_SECONDS

    def is_overdue(self, job: api.Service, clock: float, now: float) -> bool:
        """A run of it is due for long, and nothing keeps it from beginning."""
        schedule, seen = _schedule(job), self.jobs.get(job.id)
        waits = runs.is_running(job) and schedule.overlap is not Overlap.REPLACE
        if seen is None or schedule.paused or waits:
            return False
        due = _next(schedule, seen)
        if due is not None and schedule.missed is Missed.SKIP and due < clock - runs.LATE_SECONDS:
            due = schedule.next_after(clock - runs.LATE_SECONDS)
        return due is not None and self._late(seen, due, clock, now) > LATE_SECONDS

    def _late(self, seen: _Seen, due: float, clock: float, now: float) -> float:
        return min(clock - max(due, seen.ended), now - self.stable_since)


def _next(schedule: Schedule, seen: _Seen) -> float | None:
    due = schedule.next_after(seen.until)
    skipped = due is not None and due <= seen.ended and schedule.overlap is Overlap.SKIP
    return schedule.next_after(seen.ended) if skipped else due


def _dealt_with(job: api.Service) -> float:
    return times.seconds(job.job_status.last_execution)


def _schedule(job: api.Service) -> Schedule:
    found = schedules.read(job.spec)
    assert found is not None
    return found


def _when(job: api.Service) -> list[str]:
    told = job.spec.annotations.labels
    return [told.get(name, "") for name in (labels.CRON, labels.CRON_TIMEZONE, labels.CRON_PAUSED)]
