"""Start and end the runs of a job without its orchestrators."""

from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run


def begin(job, now=0.0):
    runs.begin(job, Run.SCHEDULE, now, 1, now)


def end(job, now, outcome=Run.SUCCEEDED):
    reason = "exit code 1" if outcome == Run.FAILED else ""
    runs.end(job, Run(outcome=outcome, reason=reason, ended_at=now))
