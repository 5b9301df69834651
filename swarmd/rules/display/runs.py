"""Describe the runs of a job."""

from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.rules.display import errors
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run

_STARTS: Final = {
    Run.SCHEDULE: "started on schedule",
    Run.REQUEST: "started manually",
    Run.DEPLOYMENT: "started in a deployment",
    Run.BOOT: "started at boot",
}
_ENDS: Final = {
    Run.SUCCEEDED: "completed",
    Run.FAILED: "failed",
    Run.TIMED_OUT: "timed out",
    Run.INTERRUPTED: "was interrupted",
    Run.CANCELLED: "was cancelled",
    Run.REPLACED: "was replaced by another",
}


def describe(run: Run) -> str:
    """Return what happened, as in "failed after 3s: exit code 1"."""
    if run.outcome == Run.ACTIVE:
        text = _STARTS.get(run.cause, "started")
        return f"{text}; it is still active at its next due time" if run.overlaps else text
    if run.outcome in _ENDS:
        text = f"{_ENDS[run.outcome]} after {duration(run)}"
    else:
        text = "has an unknown outcome" if run.outcome == Run.UNKNOWN else f"was {outcome(run)}"
    return f"{text}: {errors.describe(run.reason)}" if run.reason else text


def describe_last(service: api.Service) -> str:
    """Describe the newest run, with its number if the job is scheduled."""
    if (run := runs.last(service)) is None:
        return "waiting for the first scheduled run"
    return f"{f'run {run.number}' if runs.is_scheduled(service) else 'its run'} {describe(run)}"


def describe_failure(service: api.Service) -> str:
    """Describe the newest run, and name the command that repeats an interrupted one."""
    if not runs.was_interrupted(service):
        return describe_last(service)
    command = f"swarmd restart {service.spec.annotations.name}"
    return f"{describe_last(service)}; check its effects, or run it again with `{command}`"


def outcome(run: Run) -> str:
    """Return the outcome in one or two words."""
    return Run.Outcome.Name(run.outcome).lower().replace("_", " ")


def duration(run: Run) -> str:
    return times.format_duration(max(0.0, run.ended_at - run.started_at))
