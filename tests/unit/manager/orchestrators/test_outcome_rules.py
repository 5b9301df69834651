"""How the way in which a task ended affects its restart and its job's result."""

from random import Random

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import outcomes
from swarmd.rules.lifecycle import task_restarts
from tests.support.objects import builders
from workers.manager.orchestrators import job_plan
from workers.manager.orchestrators.replica_restarts import restart_policy

State = api.TaskState


def job_with_task(mode, state, desired, labels=None):
    job = builders.service(labels=labels)
    getattr(job.spec, mode).SetInParent()
    task = builders.task(job, state=state, desired_state=desired, node_id="node")
    task.job_iteration.SetInParent()
    return job, task


@pytest.mark.parametrize("state", [State.COMPLETE, State.FAILED, State.SHUTDOWN, State.REJECTED])
def test_only_an_exit_can_prove_a_start(state):
    task = builders.task(builders.service(labels={"swarmd.min-uptime": "0s"}), state=state)
    TaskLabel.UPTIME.write(task, 60.0)
    assert (state in (State.COMPLETE, State.FAILED)) == task_restarts.exited_after_start(task)


@pytest.mark.parametrize(("runs_at_boot", "attempts"), [("true", 0), ("false", 2)])
def test_boot_restores_the_attempts_of_a_service_that_runs_at_boot(runs_at_boot, attempts):
    service = builders.service(labels={"swarmd.run-at-boot": runs_at_boot})
    task = builders.task(service, state=State.FAILED)
    tasks.mark_stopped_by_shutdown(task.status, task.id)
    TaskLabel.RESTART_ATTEMPT.write(task, 2)
    assert attempts == restart_policy.next_restart(task, task, None, Random(0)).attempt


@pytest.mark.parametrize(
    ("state", "reason"), [(State.SHUTDOWN, ""), (State.RUNNING, "its server was lost")]
)
def test_stopped_job_task_fails_its_run_only_if_it_never_reported_its_end(state, reason):
    job, task = job_with_task("global_job", state, State.SHUTDOWN)
    other = builders.task(job, state=State.COMPLETE, node_id="other")
    assert reason == outcomes.find_result(job, [task, other], {}.get).reason


def test_batch_does_not_succeed_if_one_of_its_tasks_was_stopped():
    job, task = job_with_task("replicated_job", State.SHUTDOWN, State.SHUTDOWN)
    other = builders.task(job, state=State.COMPLETE, slot=task.slot + 1)
    result = outcomes.find_result(job, [task, other], {}.get)
    assert result.INTERRUPTED == result.outcome


@pytest.mark.parametrize("state", [State.RUNNING, State.COMPLETE])
def test_new_run_shuts_down_only_unfinished_tasks_of_earlier_runs(state):
    job, task = job_with_task("replicated_job", state, State.COMPLETE, {"swarmd.cron": "@daily"})
    job.job_status.job_iteration.index = 1
    plan = job_plan.plan_replicated(job, [task], {}, ())
    assert ([task] if state == State.RUNNING else []) == plan.shut_down
