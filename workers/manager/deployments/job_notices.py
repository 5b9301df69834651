"""What a command tells its user about the jobs that it affects or leaves alone."""

from collections.abc import Iterator

from swarmd import api
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import stopping, switching
from swarmd.rules.settings import options
from swarmd.store import ReadTx
from workers.manager.common.placement import exclusive


def find_hold(tx: ReadTx, service: api.Service) -> str:
    """Return why the start of a stack or of `all` leaves a job alone, or "" if it does not."""
    name, run = service.spec.annotations.name, runs.last(service)
    if service.runs.stopped_by_name and runs.has_schedule(service):
        is_stopped = stopping.is_stopped(service.spec)
        text = f"{name} was stopped by name: `swarmd start {name}` resumes its schedule"
        return text if is_stopped else ""
    if run is None or runs.is_scheduled(service) or runs.repeats_interrupted(service):
        return ""
    if not (run.outcome in runs.FAILURES or _was_cut_off(run)) or exclusive.awaiting(tx, service):
        return ""
    outcome = "was cancelled" if _was_cut_off(run) else "has failed"
    return f"{name} {outcome}: `swarmd start {name}` runs it again"


def describe_runs(old: api.Service | None, service: api.Service) -> Iterator[str]:
    """Yield a warning for a run that a change has left out or cancelled."""
    name = service.spec.annotations.name
    if old is None and runs.is_skipped(service):
        yield f"{name} {switching.describe_completed(service)}"
    if old and runs.active(old) and _was_cut_off(runs.last(service)):
        yield f"the run of {name} was cancelled: check its effects"


def describe_removal(service: api.Service) -> Iterator[str]:
    """Yield a warning if the removal of a job has cancelled its run."""
    if runs.active(service):
        yield f"the run of {service.spec.annotations.name} was cancelled: check its effects"


def describe_schedule(old: api.Service | None, service: api.Service) -> Iterator[str]:
    """Yield a warning if a rollback or restart has resumed a schedule."""
    if old is None or not runs.has_schedule(service):
        return
    was_paused, is_paused = (options.of_service(s.spec).schedule_paused for s in (old, service))
    if was_paused and not is_paused:
        yield f"the schedule of {service.spec.annotations.name} has resumed"


def _was_cut_off(run: Run | None) -> bool:
    return run is not None and run.outcome == Run.CANCELLED and run.attempts > 0
