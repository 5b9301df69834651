"""Jobs that run by the clock, under a clock that stands still; it begins at 22:13:20 UTC."""

import pytest

from swarmd import api
from swarmd.api import runs, times
from tests.support import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State

MINUTE, HOUR = 60, 3600
Condition = api.RestartPolicy.RestartCondition
RunState = api.UpdateStatus.UpdateState


def job(cron="* * * * *", total=1, condition=Condition.NONE, **how):
    told = {f"swarmd.cron.{name.replace('_', '-')}": value for name, value in how.items()}
    built = builders.service(labels={"swarmd.cron": cron, **told})
    built.spec.replicated_job.max_concurrent = total
    built.spec.replicated_job.total_completions = total
    built.spec.task.restart.condition = condition
    return built


async def begin(cluster, *objects):
    for one in objects:
        if isinstance(one, api.Service):
            one.job_status.last_execution.CopyFrom(times.timestamp(cluster.clock.now()))
            runs.wait_for_first(one)
    await cluster.create(*objects)
    await cluster.lead()


def said(cluster, service):
    return cluster.get(service).update_status.message


def number(cluster, service):
    return cluster.get(service).job_status.job_iteration.index


def ran(cluster, service):
    """The runs of which tasks are left, and the states of these."""
    return [(task.job_iteration.index, task.status.state) for task in cluster.tasks(service)]


async def test_a_job_with_a_schedule_runs_when_it_is_due_and_not_before():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job())
        assert [] == cluster.tasks(backup)
        await cluster.advance(39)
        assert [] == cluster.tasks(backup)
        await cluster.advance(1)
        assert [(1, State.COMPLETE)] == ran(cluster, backup)
        assert "run 1 completed after 0s" == said(cluster, backup)
        await cluster.advance(2 * MINUTE)
        assert [(1, State.COMPLETE), (2, State.COMPLETE), (3, State.COMPLETE)] == ran(
            cluster, backup
        )


async def test_a_run_is_at_work_until_each_of_its_tasks_has_ended():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", total=2))
        await cluster.advance(MINUTE)
        assert "run 1 began by its schedule" == said(cluster, backup)
        first, second = cluster.running(backup)
        await cluster.report(first, State.COMPLETE)
        assert runs.is_running(cluster.get(backup))
        await cluster.advance(5)
        await cluster.report(second, State.COMPLETE)
        assert "run 1 completed after 25s" == said(cluster, backup)


async def test_a_run_whose_tasks_are_not_restarted_has_failed_and_says_why():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *"))
        await cluster.advance(MINUTE)

        def fail(own):
            own.status.state = State.FAILED
            own.status.container.exit_code = 3

        await cluster.change(cluster.running(backup)[0], fail)
        assert "run 1 failed after 20s: exit code 3" == said(cluster, backup)
        assert RunState.PAUSED == cluster.get(backup).update_status.state


async def test_a_failed_run_has_its_command_run_once_where_it_failed():
    async with Cluster() as cluster:
        backup = job("*/10 * * * *", on_failure="mail root")
        backup.spec.task.container.args[:] = ["--all"]
        await begin(cluster, builders.node(id="a"), builders.node(id="b"), backup)
        await cluster.advance(7 * MINUTE)
        (failed,) = cluster.running(backup)
        await cluster.report(failed, State.FAILED)
        _, after = cluster.tasks(backup)
        assert (failed.node_id, State.RUNNING) == (after.node_id, after.status.state)
        assert ["sh", "-c", "mail root"] == [
            *after.spec.container.command,
            *after.spec.container.args,
        ]
        assert f"SWARMD_FAILURE={said(cluster, backup)}" in after.spec.container.env
        await cluster.start_leader()
        await cluster.report(after, State.FAILED)
        await cluster.advance(MINUTE)
        assert 2 == len(cluster.tasks(backup))  # not restarted, and not run again
        await cluster.advance(10 * MINUTE)
        assert 2 == number(cluster, backup)
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 3 == len(cluster.tasks(backup))


async def test_a_command_after_a_failure_that_hangs_gives_way_to_the_next():
    async with Cluster() as cluster:
        await begin(cluster, backup := job(on_failure="mail root"))
        for _ in range(3):
            await cluster.advance(MINUTE)
            run = number(cluster, backup)
            mine = [one for one in cluster.running(backup) if not runs.is_failure_hook(one)]
            assert [run] == [one.job_iteration.index for one in mine]
            await cluster.report(mine[0], State.FAILED)
        assert [3] == [one.job_iteration.index for one in cluster.running(backup)]


async def test_a_task_that_is_restarted_keeps_its_run_at_work():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", condition=Condition.ON_FAILURE))
        await cluster.advance(MINUTE)
        await cluster.report(cluster.running(backup)[0], State.FAILED)
        await cluster.advance(6)
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert said(cluster, backup).startswith("run 1 completed")
        assert [(1, State.FAILED), (1, State.COMPLETE)] == ran(cluster, backup)


async def test_what_is_due_while_a_run_is_at_work_is_skipped_and_said_once():
    async with Cluster() as cluster:
        await begin(cluster, backup := job())
        await cluster.advance(3 * MINUTE)
        assert 1 == number(cluster, backup)
        busy = "run 1 began by its schedule; what is due meanwhile is skipped"
        assert busy == said(cluster, backup)
        version = cluster.store.version
        await cluster.advance(2 * MINUTE)
        assert version == cluster.store.version
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 1 == number(cluster, backup)
        await cluster.advance(MINUTE)
        assert 2 == number(cluster, backup)


async def test_a_queued_run_begins_when_the_one_before_it_ends_and_only_one_does():
    async with Cluster() as cluster:
        await begin(cluster, backup := job(overlap="queue"))
        await cluster.advance(3 * MINUTE)
        assert said(cluster, backup).endswith("; the next one begins when it ends")
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 2 == number(cluster, backup)
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        assert 2 == number(cluster, backup)


async def test_a_run_that_replaces_another_waits_until_that_has_stopped():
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
        assert [(1, State.SHUTDOWN), (2, State.RUNNING)] == ran(cluster, backup)


async def test_a_run_that_takes_too_long_is_stopped_and_has_failed():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", timeout="90s"))
        await cluster.advance(40 + 89)
        assert [1] == [task.job_iteration.index for task in cluster.running(backup)]
        await cluster.advance(1)
        assert [(1, State.SHUTDOWN)] == ran(cluster, backup)
        assert "run 1 failed after 1m30s: it took longer than 1m30s" == said(cluster, backup)


async def test_a_new_leader_neither_skips_a_run_nor_doubles_one():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job())
        await cluster.stop()
        await cluster.advance(50)  # it was due 10 s ago
        await cluster.start_leader()
        assert 1 == number(cluster, backup)
        await cluster.start_leader()
        assert 1 == number(cluster, backup)
        await cluster.advance(MINUTE)
        assert 2 == number(cluster, backup)


@pytest.mark.parametrize(("missed", "expected"), [("run", 1), ("skip", 0)])
async def test_a_run_that_nobody_was_there_to_begin(missed, expected):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("*/20 * * * *", missed=missed))
        await cluster.stop()
        await cluster.advance(3 * HOUR)  # nine were due
        await cluster.start_leader()
        assert expected == number(cluster, backup)
        await cluster.advance(20 * MINUTE)
        assert expected + 1 == number(cluster, backup)


async def test_a_run_in_the_middle_goes_on_under_the_next_leader():
    async with Cluster() as cluster:
        await begin(cluster, backup := job("14 22 * * *", timeout="5m"))
        await cluster.advance(MINUTE)
        await cluster.start_leader()
        assert 1 == number(cluster, backup)
        await cluster.stop()
        await cluster.report(cluster.running(backup)[0], State.COMPLETE)
        await cluster.start_leader()
        assert said(cluster, backup).startswith("run 1 completed")


async def test_a_paused_job_does_not_run_nor_make_up_for_it():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job(paused="true"))
        await cluster.advance(5 * MINUTE)
        assert 0 == number(cluster, backup)


async def test_a_run_moves_to_another_node_when_its_own_is_lost():
    async with Cluster() as cluster:
        nodes = [builders.node(id=name) for name in "ab"]
        await begin(cluster, *nodes, backup := job("14 22 * * *", condition=Condition.ANY))
        await cluster.advance(MINUTE)
        lost = cluster.get(
            next(one for one in nodes if one.id == cluster.running(backup)[0].node_id)
        )
        cluster.ignores_stop.add(cluster.running(backup)[0].id)

        def go_down(own):
            own.status.state = api.NodeStatus.State.DOWN
            own.spec.availability = api.NodeSpec.Availability.DRAIN  # for the paper agent

        await cluster.change(lost, go_down)
        old, new = cluster.tasks(backup)
        assert (State.SHUTDOWN, State.COMPLETE) == (old.desired_state, new.desired_state)
        assert new.node_id not in ("", lost.id)
        await cluster.report(new, State.COMPLETE)
        assert said(cluster, backup).startswith("run 1 completed")


async def test_without_a_restart_a_run_fails_with_its_node():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), backup := job("14 22 * * *"))
        await cluster.advance(MINUTE)
        cluster.ignores_stop.add(cluster.running(backup)[0].id)
        await cluster.change(
            node, lambda own: setattr(own.status, "state", api.NodeStatus.State.DOWN)
        )
        assert said(cluster, backup).endswith("its node is lost")
        assert 1 == len(cluster.tasks(backup))


async def test_a_clock_that_is_set_back_a_little_runs_nothing_at_a_fixed_time_twice():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("14 22 * * *"))
        await cluster.advance(MINUTE)
        assert 1 == number(cluster, backup)
        cluster.clock.set(seconds=-5 * MINUTE)
        await cluster.advance(10 * MINUTE)
        assert 1 == number(cluster, backup)


@pytest.mark.parametrize("minutes", [-5, -60, -24 * 60])
async def test_what_runs_every_minute_goes_on_when_the_clock_is_set_back(minutes):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job())
        await cluster.advance(MINUTE)
        assert 1 == number(cluster, backup)
        cluster.clock.set(seconds=minutes * MINUTE)
        await cluster.advance(3 * MINUTE)
        assert 3 <= number(cluster, backup) <= 4


async def test_a_run_that_began_before_there_was_a_schedule_ends_too():
    """Its tasks know of none."""
    async with Cluster() as cluster:
        await begin(cluster, backup := job())
        await cluster.change(backup, lambda own: own.spec.annotations.labels.clear())
        await cluster.change(backup, lambda own: runs.begin(own, cluster.clock.now(), ""))
        (task,) = cluster.running(backup)

        def schedule(own):
            own.spec.annotations.labels["swarmd.cron"] = "* * * * *"

        await cluster.change(backup, schedule)
        await cluster.report(task, State.COMPLETE)
        assert "run 1 completed after 0s" == said(cluster, backup)


async def test_a_node_that_is_back_before_its_task_stopped_runs_it_again():
    async with Cluster(agent=False) as cluster:
        tidy = builders.service(labels={"swarmd.cron": "* * * * *"})
        tidy.spec.global_job.SetInParent()
        await begin(cluster, node := builders.node(id="a"), tidy)
        await cluster.advance(MINUTE)
        (task,) = cluster.tasks(tidy)

        def stop(own):
            own.desired_state = State.SHUTDOWN

        await cluster.change(task, stop)
        await cluster.report(task, State.SHUTDOWN)
        assert [node.id] * 2 == [one.node_id for one in cluster.tasks(tidy)]


@pytest.mark.parametrize("hours", [-24, 24])
async def test_a_clock_that_was_wrong_by_hours_counts_from_its_new_time(hours):
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("*/10 * * * *"))
        cluster.clock.set(seconds=hours * HOUR)
        await cluster.advance(5 * MINUTE)
        assert 0 == number(cluster, backup)
        await cluster.advance(5 * MINUTE)
        assert 1 == number(cluster, backup)


async def test_a_new_leader_does_not_wait_for_the_clock_of_the_one_before():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, backup := job("*/10 * * * *"))
        await cluster.stop()
        cluster.clock.set(seconds=-24 * HOUR)
        await cluster.start_leader()
        await cluster.advance(10 * MINUTE)
        assert 1 == number(cluster, backup)


async def test_a_global_job_runs_on_each_node_and_keeps_what_earlier_runs_left():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        tidy = builders.service(labels={"swarmd.cron": "* * * * *"})
        tidy.spec.global_job.SetInParent()
        await begin(cluster, builders.node(id="a"), builders.node(id="b"), tidy)
        await cluster.advance(2 * MINUTE)
        assert {("a", 1), ("a", 2), ("b", 1), ("b", 2)} == {
            (task.node_id, task.job_iteration.index) for task in cluster.tasks(tidy)
        }
        assert "run 2 completed after 0s" == said(cluster, tidy)
