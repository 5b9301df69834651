"""The update status of a scheduled job, as 0.8.0 writes and reads it."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.runs import Run
from tests.support.objects import builders, job_runs

STORED = [
    ("UPDATING", "run 3 began by its schedule", Run.ACTIVE, False),
    ("UPDATING", "run 3 began by command, after a failed run", Run.ACTIVE, True),
    ("COMPLETED", "run 3 completed after 2s", Run.SUCCEEDED, False),
    ("PAUSED", "run 3 failed after 2s: exit code 1", Run.FAILED, True),
    ("PAUSED", "run 3 failed after 2s: step: run 1 completed after 1s", Run.FAILED, True),
    ("PAUSED", "run 3 failed after 2s: timed out after 2s", Run.TIMED_OUT, True),
    ("PAUSED", "run 3 failed after 2s: the job was stopped", Run.CANCELLED, False),
    (
        "PAUSED",
        "run 3 failed after 2s: the job was stopped, after a failed run",
        Run.CANCELLED,
        True,
    ),
    (
        "COMPLETED",
        "run 3: outcome unknown: the cluster was restored from a backup",
        Run.UNKNOWN,
        False,
    ),
]


def scheduled_job():
    job = builders.service(labels={labels.CRON: "@daily"})
    job.spec.replicated_job.total_completions = job.spec.replicated_job.max_concurrent = 1
    return job


def store(job, state, message):
    """Write run 3 as a 0.8.0 leader does, which leaves the record alone."""
    status = api.UpdateStatus(state=state, message=message, started_at=times.timestamp(10))
    if state != "UPDATING":
        status.completed_at.seconds = 12
    job.update_status.CopyFrom(status)
    job.job_status.job_iteration.index = 3
    return status


@pytest.mark.parametrize(("state", "message", "outcome", "is_failing"), STORED)
def test_stored_status_becomes_a_run_that_renders_the_same(state, message, outcome, is_failing):
    status = store(job := scheduled_job(), state, message)
    record = runs.edit(job)
    assert [(3, outcome)] == [(run.number, run.outcome) for run in record.entries]
    assert is_failing == record.is_failing
    runs.publish(job)
    assert (status, True) == (job.update_status, runs.is_recorded(job))


@pytest.mark.parametrize(
    ("began", "outcomes"),
    [(3, [Run.REPLACED, Run.REPLACED, Run.SUCCEEDED]), (1, [Run.UNKNOWN, Run.SUCCEEDED])],
)
def test_record_follows_a_leader_of_the_previous_version(began, outcomes):
    job = scheduled_job()
    for _ in range(began):
        job_runs.begin(job, 10)
    store(job, "COMPLETED", "run 3 completed after 2s")
    assert outcomes == [run.outcome for run in runs.read(job).entries]
    assert (None, 12) == (runs.active(job), runs.read(job).succeeded_at)
