"""The update status of a scheduled job, which Docker's clients display.

Versions before 0.9.0 stored a run only there, and a 0.8.0 leader still reads it. The messages are
therefore a wire format. Nothing else may take a decision from them.
"""

import re
from typing import Final, TypeAlias

from swarmd import api
from swarmd.api import services, times
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import Overlap

_Run: TypeAlias = api.Service.Run
_Status: TypeAlias = api.UpdateStatus

_CAUSES: Final = {_Run.SCHEDULE: "by its schedule", _Run.REQUEST: "by command"}
_AFTER_FAILURE: Final = ", after a failed run"
_STOPPED: Final = "the job was stopped"
_RESTORED: Final = "outcome unknown: the cluster was restored from a backup"
_FAILURE: Final = re.compile(r"run [0-9]+ failed after [^:]*: (.*)", re.DOTALL)
_PREFIXES: Final = {
    _Run.CANCELLED: _STOPPED,
    _Run.TIMED_OUT: "timed out",
    _Run.INTERRUPTED: "interrupted",
}


def render(service: api.Service, run: _Run | None) -> _Status:
    """Return the status for the job's newest run."""
    if run is None:  # Docker's clients would wait for the first run in any other state.
        return _Status(state=_Status.COMPLETED, message="no run yet: it waits for its schedule")
    status = _Status(state=_Status.UPDATING, started_at=times.timestamp(run.started_at))
    if run.outcome == _Run.ACTIVE:
        status.message = f"run {run.number} began {_describe_start(service, run)}"
        return status
    status.state = _Status.COMPLETED
    status.completed_at.CopyFrom(times.timestamp(run.ended_at))
    duration = times.format_duration(max(0.0, run.ended_at - run.started_at))
    if run.outcome == _Run.SUCCEEDED:
        status.message = f"run {run.number} completed after {duration}"
    elif run.outcome == _Run.UNKNOWN:
        status.message = f"run {run.number}: {_RESTORED}"
    else:
        status.state = _Status.PAUSED
        status.message = f"run {run.number} failed after {duration}: {_describe_end(service, run)}"
    return status


def _describe_start(service: api.Service, run: _Run) -> str:
    text = _CAUSES.get(run.cause, "before there was a schedule")
    if service.runs.is_failing:
        text += _AFTER_FAILURE
    if not run.overlaps:
        return text
    if options.of_service(service.spec).schedule_overlap is Overlap.QUEUE:
        return f"{text}; the next one begins when it ends"
    return f"{text}; what is due meanwhile is skipped"


def _describe_end(service: api.Service, run: _Run) -> str:
    if run.outcome in (_Run.CANCELLED, _Run.REPLACED):
        return _STOPPED + _AFTER_FAILURE if service.runs.is_failing else _STOPPED
    if run.outcome == _Run.TIMED_OUT:
        return f"timed out after {times.format_duration(run.ended_at - run.started_at)}"
    return ": ".join(filter(None, (_PREFIXES.get(run.outcome), run.reason)))


def parse(service: api.Service, record: api.Service.Runs) -> None:
    """Add the run that an earlier version has stored in the status to the record."""
    status, number = service.update_status, services.job_iteration(service)
    if status.state != _Status.UPDATING and not status.HasField("started_at"):
        return
    known = (run for run in record.entries if run.number == number and run.started_at)
    run = next(known, None) or record.entries.add(number=number)
    run.outcome = _Run.ACTIVE
    run.started_at = times.seconds(status.started_at)
    run.ended_at = times.seconds(status.completed_at)
    record.is_failing = _AFTER_FAILURE in status.message
    if status.state == _Status.UPDATING:
        causes = (cause for cause, text in _CAUSES.items() if text in status.message)
        run.cause = next(causes, _Run.UNRECORDED)
    elif failure := _FAILURE.match(status.message):
        outcomes = (key for key, text in _PREFIXES.items() if failure[1].startswith(text))
        run.outcome = next(outcomes, _Run.FAILED)
        run.reason = failure[1] if run.outcome == _Run.FAILED else ""
        record.is_failing |= run.outcome != _Run.CANCELLED
    elif _RESTORED in status.message:
        run.outcome = _Run.UNKNOWN
    else:
        run.outcome, record.succeeded_at = _Run.SUCCEEDED, run.ended_at
