"""Scheduled jobs. The fake clock starts at 22:13:20 UTC."""

import pytest

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.jobs import due_times, runs
from swarmd.rules.replicas.summary import Summary
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from workers.manager.common.facts import facts_of

MINUTE, HOUR = 60, 3600
Condition = api.RestartPolicy.RestartCondition
RunState = api.UpdateStatus.UpdateState


def job(cron="* * * * *", total=1, condition=Condition.NONE, **options):
    labels = {f"swarmd.cron.{name.replace('_', '-')}": value for name, value in options.items()}
    service = builders.service(labels={"swarmd.cron": cron, **labels})
    service.spec.replicated_job.max_concurrent = total
    service.spec.replicated_job.total_completions = total
    service.spec.task.restart.condition = condition
    return service


async def begin(cluster, *objects):
    for obj in objects:
        if isinstance(obj, api.Service):
            obj.job_status.last_execution.CopyFrom(times.timestamp(cluster.clock.now()))
            runs.publish(obj)
    await cluster.create(*objects)
    await cluster.start_leader()


def status_message(cluster, service):
    return cluster.get(service).update_status.message


def run_number(cluster, service):
    return cluster.get(service).job_status.job_iteration.index


def run_states(cluster, service):
    """Return the (run number, state) of each of the job's tasks."""
    return [(task.job_iteration.index, task.status.state) for task in cluster.tasks(service)]


async def test_job_runs_only_when_due():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job())
        assert [] == cluster.tasks(backup)
        await cluster.advance(39)
        assert [] == cluster.tasks(backup)
        await cluster.advance(1)
        assert [(1, State.COMPLETE)] == run_states(cluster, backup)
        assert "run 1 completed after 0s" == status_message(cluster, backup)
        await cluster.advance(2 * MINUTE)
        assert [(1, State.COMPLETE), (2, State.COMPLETE), (3, State.COMPLETE)] == run_states(
            cluster, backup
        )


async def test_run_is_active_until_all_tasks_exit():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", total=2))
        await cluster.advance(MINUTE)
        assert "run 1 began by its schedule" == status_message(cluster, backup)
        first, second = cluster.running(backup)
        await cluster.report(first, State.COMPLETE)
        assert runs.active(cluster.get(backup))
        await cluster.advance(5)
        await cluster.report(second, State.COMPLETE)
        assert "run 1 completed after 25s" == status_message(cluster, backup)


@pytest.mark.parametrize("overlap", ["skip", "replace"])
async def test_failure_is_a_problem_until_a_run_succeeds(overlap):
    def summary():
        facts = facts_of(cluster.store.view(), cluster.get(backup), cluster.clock.now())
        return Summary(facts).state.value, Summary(facts).has_problem

    async with Cluster() as cluster:
        await begin(cluster, backup := job(overlap=overlap))
        await cluster.advance(MINUTE)
        await cluster.report(*cluster.running(backup), State.FAILED)
        for _ in range(2):  # a run starts, and then the next one is due
            await cluster.advance(MINUTE)
            assert (1, ("failed", True)) == (len(cluster.running(backup)), summary())
        await cluster.report(*cluster.running(backup), State.COMPLETE)
        assert ("scheduled", False) == summary()
        await cluster.advance(MINUTE)
        assert ("running", False) == summary()


async def test_failed_run_reports_exit_code():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *"))
        await cluster.advance(MINUTE)

        def fail(updated):
            updated.status.state = State.FAILED
            updated.status.container.exit_code = 3

        await cluster.change(cluster.running(backup)[0], fail)
        assert "run 1 failed after 20s: exit code 3" == status_message(cluster, backup)
        assert RunState.PAUSED == cluster.get(backup).update_status.state


async def test_failure_hook_runs_once_on_same_node():
    async with Cluster() as cluster:
        backup = job("*/10 * * * *", on_failure="mail root")
        backup.spec.task.container.args[:] = ["--all"]
        await begin(cluster, builders.node(id="a"), builders.node(id="b"), backup)
        await cluster.advance(7 * MINUTE)
        (failed,) = cluster.running(backup)
        await cluster.report(failed, State.FAILED)
        _, hook = cluster.tasks(backup)
        assert (failed.node_id, State.RUNNING) == (hook.node_id, hook.status.state)
        assert ["sh", "-c", "mail root"] == [
            *hook.spec.container.command,
            *hook.spec.container.args,
        ]
        assert f"SWARMD_FAILURE={status_message(cluster, backup)}" in hook.spec.container.env
        await cluster.start_leader()
        await cluster.report(hook, State.FAILED)
        await cluster.advance(MINUTE)
        assert 2 == len(cluster.tasks(backup))  # not restarted, and not run again
        await cluster.advance(10 * MINUTE)
        assert 2 == run_number(cluster, backup)
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 3 == len(cluster.tasks(backup))


async def test_hung_failure_hook_is_replaced():
    async with Cluster() as cluster:
        await begin(cluster, backup := job(on_failure="mail root"))
        for _ in range(3):
            await cluster.advance(MINUTE)
            run = run_number(cluster, backup)
            run_tasks = [
                task for task in cluster.running(backup) if not tasks.is_failure_hook(task)
            ]
            assert [run] == [task.job_iteration.index for task in run_tasks]
            await cluster.report(run_tasks[0], State.FAILED)
        assert [3] == [task.job_iteration.index for task in cluster.running(backup)]


async def test_task_restart_keeps_run_active():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", condition=Condition.ON_FAILURE))
        await cluster.advance(MINUTE)
        await cluster.report(cluster.running(backup)[0], State.FAILED)
        await cluster.advance(6)
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert status_message(cluster, backup).startswith("run 1 completed")
        assert [(1, State.FAILED), (1, State.COMPLETE)] == run_states(cluster, backup)


async def test_overlapping_runs_are_skipped_and_reported_once():
    async with Cluster() as cluster:
        await begin(cluster, backup := job())
        await cluster.advance(3 * MINUTE)
        assert 1 == run_number(cluster, backup)
        busy = "run 1 began by its schedule; what is due meanwhile is skipped"
        assert busy == status_message(cluster, backup)
        version = cluster.store.version
        await cluster.advance(2 * MINUTE)
        assert version == cluster.store.version
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 1 == run_number(cluster, backup)
        await cluster.advance(MINUTE)
        assert 2 == run_number(cluster, backup)


async def test_overlap_queue_starts_one_run_afterwards():
    async with Cluster() as cluster:
        await begin(cluster, backup := job(overlap="queue"))
        await cluster.advance(3 * MINUTE)
        assert status_message(cluster, backup).endswith("; the next one begins when it ends")
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 2 == run_number(cluster, backup)
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 2 == run_number(cluster, backup)


async def test_overlap_replace_waits_for_old_task_to_stop():
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), backup := job(overlap="replace"))
        await cluster.advance(MINUTE)
        old = cluster.running(backup)[0]
        cluster.ignores_stop.add(old.id)
        await cluster.advance(MINUTE)
        assert [1] == [task.job_iteration.index for task in cluster.running(backup)]
        assert State.SHUTDOWN == cluster.get(old).desired_state
        cluster.ignores_stop.clear()
        await cluster.settle()
        assert [2] == [task.job_iteration.index for task in cluster.running(backup)]
        assert [(1, State.SHUTDOWN), (2, State.RUNNING)] == run_states(cluster, backup)


async def test_runs_that_are_always_replaced_are_overdue_until_one_ends():
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), backup := job(overlap="replace"))

        def state():
            facts = facts_of(cluster.store.view(), cluster.get(backup), cluster.clock.now())
            return Summary(facts).state

        for expected in ("running", "running", "overdue", "overdue"):
            await cluster.advance(MINUTE)
            assert expected == state()
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert "scheduled" == state()


@pytest.mark.parametrize(
    ("schedule", "limit", "hours"),
    [
        ("14 2-23/4 * * *", "", 4),
        ("14 22 * * *", "", 24),
        ("14 22 14 * *", "", 24),
        ("14 22 * * 2", "9999h", 7 * 24),
    ],
)
async def test_hung_run_is_overdue_before_its_second_due_time(schedule, limit, hours):
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), backup := job(schedule, timeout=limit))
        await cluster.advance(MINUTE)
        service = cluster.get(backup)
        started_at = runs.active(service).started_at
        assert due_times.overdue_at(service) - started_at == pytest.approx(hours * 3600, abs=MINUTE)


async def test_timeout_stops_and_fails_run():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", timeout="90s"))
        await cluster.advance(40 + 89)
        assert [1] == [task.job_iteration.index for task in cluster.running(backup)]
        await cluster.advance(1)
        assert [(1, State.SHUTDOWN)] == run_states(cluster, backup)
        assert "run 1 failed after 1m30s: timed out after 1m30s" == status_message(cluster, backup)


@pytest.mark.parametrize("has_completed", [False, True])
async def test_timeout_allows_a_minute_for_reports_after_an_outage(has_completed):
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", timeout="90s"))
        await cluster.advance(MINUTE)
        await cluster.stop()
        await cluster.advance(HOUR)
        await cluster.start_leader()
        await cluster.advance(59)
        (task,) = cluster.running(backup)
        if has_completed:
            await cluster.report(task, State.COMPLETE)
        await cluster.advance(1)
        assert [] == cluster.running(backup)
        assert has_completed != ("timed out" in status_message(cluster, backup))


async def test_timeout_applies_after_the_clock_is_set_back():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 * * * *", timeout="90s"))
        cluster.clock.set(seconds=-24 * HOUR)
        await cluster.advance(HOUR + 3 * MINUTE)
        assert "timed out after 1m30s" in status_message(cluster, backup)


async def test_new_leader_does_not_skip_or_repeat_run():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job())
        await cluster.stop()
        await cluster.advance(50)  # it was due 10 s ago
        await cluster.start_leader()
        assert 1 == run_number(cluster, backup)
        await cluster.start_leader()
        assert 1 == run_number(cluster, backup)
        await cluster.advance(MINUTE)
        assert 2 == run_number(cluster, backup)


@pytest.mark.parametrize(("missed", "expected"), [("run", 1), ("skip", 0)])
async def test_missed_run_policy(missed, expected):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("*/20 * * * *", missed=missed))
        await cluster.stop()
        await cluster.advance(3 * HOUR)  # nine were due
        await cluster.start_leader()
        assert expected == run_number(cluster, backup)
        await cluster.advance(20 * MINUTE)
        assert expected + 1 == run_number(cluster, backup)


async def test_active_run_survives_leader_change():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", timeout="5m"))
        await cluster.advance(MINUTE)
        await cluster.start_leader()
        assert 1 == run_number(cluster, backup)
        await cluster.stop()
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        await cluster.start_leader()
        assert status_message(cluster, backup).startswith("run 1 completed")


async def test_paused_job_does_not_run():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job(paused="true"))
        await cluster.advance(5 * MINUTE)
        assert 0 == run_number(cluster, backup)


async def test_run_moves_from_a_lost_node_if_it_asks_for_that():
    async with Cluster() as cluster:
        backup, nodes = (
            job("14 22 * * *", condition=Condition.ANY),
            [builders.node(id=name) for name in "ab"],
        )
        backup.spec.annotations.labels["swarmd.node-loss"] = "replace"
        await begin(cluster, *nodes, backup)
        await cluster.advance(MINUTE)
        lost = cluster.get(
            next(node for node in nodes if node.id == cluster.running(backup)[0].node_id)
        )
        cluster.ignores_stop.add(cluster.running(backup)[0].id)

        def go_down(updated):
            updated.status.state = api.NodeStatus.State.DOWN
            updated.spec.availability = api.NodeSpec.Availability.DRAIN  # for the fake agent

        await cluster.change(lost, go_down)
        old, new = cluster.tasks(backup)
        assert (State.SHUTDOWN, State.COMPLETE) == (old.desired_state, new.desired_state)
        assert new.node_id not in ("", lost.id)
        await cluster.report(new, State.COMPLETE)
        assert status_message(cluster, backup).startswith("run 1 completed")


@pytest.mark.parametrize("condition", [Condition.NONE, Condition.ANY])
async def test_node_loss_interrupts_a_run(condition):
    async with Cluster() as cluster:
        backup = job("14 22 * * *", condition=condition)
        await begin(cluster, node := builders.node(id="a"), backup)
        await cluster.advance(MINUTE)
        cluster.ignores_stop.add(cluster.running(backup)[0].id)
        await cluster.change(
            node, lambda updated: setattr(updated.status, "state", api.NodeStatus.State.DOWN)
        )
        await cluster.advance(15)
        assert status_message(cluster, backup).endswith("interrupted: its server was lost")
        assert 1 == len(cluster.tasks(backup))


async def test_clock_set_back_does_not_repeat_fixed_time_run():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("14 22 * * *"))
        await cluster.advance(MINUTE)
        assert 1 == run_number(cluster, backup)
        cluster.clock.set(seconds=-5 * MINUTE)
        await cluster.advance(10 * MINUTE)
        assert 1 == run_number(cluster, backup)


@pytest.mark.parametrize("minutes", [-5, -60, -24 * 60])
async def test_frequent_job_continues_after_clock_is_set_back(minutes):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job())
        await cluster.advance(MINUTE)
        assert 1 == run_number(cluster, backup)
        cluster.clock.set(seconds=minutes * MINUTE)
        await cluster.advance(3 * MINUTE)
        assert 3 <= run_number(cluster, backup) <= 4


@pytest.mark.parametrize("hours", [1, 24 * 365])
async def test_frequent_job_continues_after_a_run_ended_with_the_clock_ahead(hours):
    async with Cluster() as cluster:
        await begin(cluster, backup := job())
        await cluster.advance(MINUTE)
        cluster.behaviour = lambda task: State.COMPLETE
        result = runs.Run(outcome=runs.Run.SUCCEEDED, ended_at=cluster.clock.now() + hours * HOUR)
        await cluster.change(backup, lambda updated: runs.end(updated, result))
        await cluster.advance(3 * MINUTE)
        assert 3 <= run_number(cluster, backup) <= 4


async def test_stopped_global_task_reruns_on_available_node():
    async with Cluster(agent=False) as cluster:
        tidy = builders.service(labels={"swarmd.cron": "* * * * *"})
        tidy.spec.global_job.SetInParent()
        await begin(cluster, node := builders.node(id="a"), tidy)
        await cluster.advance(MINUTE)
        (task,) = cluster.tasks(tidy)

        def stop(updated):
            updated.desired_state = State.SHUTDOWN

        await cluster.change(task, stop)
        await cluster.report(task, State.SHUTDOWN)
        assert [node.id] * 2 == [task.node_id for task in cluster.tasks(tidy)]


@pytest.mark.parametrize(
    ("hours", "missed", "expected"),
    [(-24, "run", 0), (8, "run", 1), (8, "skip", 0), (2400, "run", 1)],
)
async def test_runs_missed_in_a_suspension_follow_the_policy(hours, missed, expected):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        backup = job("*/10 * * * *")
        backup.spec.annotations.labels["swarmd.cron.missed"] = missed
        await begin(cluster, backup)
        cluster.clock.set(seconds=hours * HOUR)
        await cluster.advance(5 * MINUTE)
        assert expected == run_number(cluster, backup)
        await cluster.advance(5 * MINUTE)
        assert expected + 1 == run_number(cluster, backup)


async def test_new_leader_with_earlier_clock_does_not_wait():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("*/10 * * * *"))
        await cluster.stop()
        cluster.clock.set(seconds=-24 * HOUR)
        await cluster.start_leader()
        await cluster.advance(10 * MINUTE)
        assert 1 == run_number(cluster, backup)


async def test_global_job_runs_on_each_node_and_keeps_history():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        tidy = builders.service(labels={"swarmd.cron": "* * * * *"})
        tidy.spec.global_job.SetInParent()
        await begin(cluster, builders.node(id="a"), builders.node(id="b"), tidy)
        await cluster.advance(2 * MINUTE)
        assert {("a", 1), ("a", 2), ("b", 1), ("b", 2)} == {
            (task.node_id, task.job_iteration.index) for task in cluster.tasks(tidy)
        }
        assert "run 2 completed after 0s" == status_message(cluster, tidy)
