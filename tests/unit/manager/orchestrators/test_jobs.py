"""The orchestrator for replicated and global jobs."""

from swarmd import api
from swarmd.api import times
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State

Availability = api.NodeSpec.Availability
Condition = api.RestartPolicy.RestartCondition


def job(total=4, concurrent=2, **restart):
    service = builders.service()
    service.spec.replicated_job.max_concurrent = concurrent
    service.spec.replicated_job.total_completions = total
    service.job_status.job_iteration.index = 1
    if restart:
        service.spec.task.restart.MergeFrom(api.RestartPolicy(**restart))
    return service


def global_job():
    service = builders.service()
    service.spec.global_job.SetInParent()
    service.job_status.job_iteration.index = 1
    return service


def slot_numbers(tasks):
    return [task.slot for task in tasks]


def completed(cluster, service):
    return [task for task in cluster.tasks(service) if task.status.state == State.COMPLETE]


async def begin(cluster, *objects):
    await cluster.create(*objects)
    await cluster.start_leader()


async def test_job_respects_max_concurrent():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=4, concurrent=2))
        assert [0, 1] == slot_numbers(cluster.running(batch))
        assert {State.COMPLETE} == {task.desired_state for task in cluster.tasks(batch)}
        assert {1} == {task.job_iteration.index for task in cluster.tasks(batch)}


async def test_next_task_starts_after_completion():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=4, concurrent=2))
        await cluster.report(cluster.running(batch)[0], State.COMPLETE)
        assert [1, 2] == slot_numbers(cluster.running(batch))


async def test_finished_job_has_one_completed_task_per_slot():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, batch := job(total=7, concurrent=3))
        assert [0, 1, 2, 3, 4, 5, 6] == slot_numbers(completed(cluster, batch))
        assert 7 == len(cluster.tasks(batch))


async def test_zero_concurrency_runs_nothing():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=7, concurrent=0))
        assert [] == cluster.tasks(batch)


async def test_reducing_completions_creates_no_tasks():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=3, concurrent=3))

        def reduce_total(updated):
            updated.spec.replicated_job.total_completions = 1

        await cluster.change(batch, reduce_total)
        assert 3 == len(cluster.tasks(batch))


async def test_failed_task_restarts_in_same_slot():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=2, concurrent=2))
        await cluster.report(cluster.running(batch)[0], State.FAILED)
        assert [1] == slot_numbers(cluster.running(batch))
        await cluster.advance(5.1)
        assert [0, 1] == slot_numbers(cluster.running(batch))
        assert 3 == len(cluster.tasks(batch))


async def test_completed_task_is_not_restarted_with_condition_any():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, batch := job(total=2, concurrent=2, condition=Condition.ANY))
        await cluster.advance(60)
        assert 2 == len(cluster.tasks(batch))


async def test_abandoned_slot_does_not_block_others():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.FAILED if task.slot == 0 else State.COMPLETE
        await begin(
            cluster,
            batch := job(
                total=3,
                concurrent=1,
                condition=Condition.ANY,
                delay=times.duration(1),
                max_attempts=2,
            ),
        )
        await cluster.advance(60)
        assert [1, 2] == slot_numbers(completed(cluster, batch))
        assert [0, 0, 0] == slot_numbers(cluster.tasks(batch))[:3]
        assert 5 == len(cluster.tasks(batch))


async def test_new_iteration_removes_running_tasks():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=2, concurrent=2))
        await cluster.report(cluster.running(batch)[0], State.COMPLETE)
        await cluster.update(batch, lambda spec: setattr(spec.task, "force_update", 1))
        running = cluster.running(batch)
        assert [(0, 2), (1, 2)] == [(task.slot, task.job_iteration.index) for task in running]
        old = [task for task in cluster.tasks(batch) if task.job_iteration.index == 1]
        assert [State.COMPLETE, State.REMOVE] == [task.desired_state for task in old]


async def test_drained_node_keeps_running_job_task():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), batch := job(total=1, concurrent=1))
        await cluster.change(
            node, lambda updated: setattr(updated.spec, "availability", Availability.DRAIN)
        )
        assert [0] == slot_numbers(cluster.running(batch))


async def test_global_job_waits_for_old_task_to_stop():
    async with Cluster() as cluster:
        batch = global_job()
        batch.spec.annotations.labels["swarmd.node-loss"] = "replace"
        await begin(cluster, node := builders.node(id="a"), batch)
        cluster.ignores_stop.add(cluster.running(batch)[0].id)
        drain, active = Availability.DRAIN, Availability.ACTIVE
        await cluster.change(node, lambda updated: setattr(updated.spec, "availability", drain))
        await cluster.start_leader()  # a new leader reconciles every job
        await cluster.change(node, lambda updated: setattr(updated.spec, "availability", active))
        await cluster.start_leader()
        assert [State.READY] == [task.desired_state for task in cluster.desired(batch)]
        cluster.ignores_stop.clear()
        await cluster.settle()
        assert cluster.desired(batch) == cluster.running(batch)


async def test_tasks_of_removed_job_are_marked_for_removal():
    async with Cluster() as cluster:
        await begin(cluster, batch := job())
        await cluster.delete(batch)
        assert {State.REMOVE} == {task.desired_state for task in cluster.tasks(batch)}


async def test_new_leader_continues_job():
    async with Cluster() as cluster:
        await begin(cluster, batch := job(total=4, concurrent=2))
        await cluster.stop()
        await cluster.report(cluster.running(batch)[0], State.FAILED)
        await cluster.report(cluster.running(batch)[0], State.COMPLETE)
        cluster.behaviour = lambda task: State.COMPLETE
        await cluster.start_leader()
        await cluster.advance(60)
        assert [0, 1, 2, 3] == slot_numbers(completed(cluster, batch))


async def test_global_job_runs_once_on_each_available_node():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        paused = builders.node(id="p", availability=Availability.PAUSE)
        await begin(
            cluster, builders.node(id="a"), builders.node(id="b"), paused, batch := global_job()
        )
        await cluster.create(builders.node(id="later"))
        await cluster.advance(60)
        assert ["a", "b"] == [task.node_id for task in cluster.tasks(batch)]


async def test_global_job_task_restarts_on_same_node():
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), batch := global_job())
        await cluster.report(cluster.running(batch)[0], State.FAILED)
        await cluster.advance(5.1)
        assert ["a"] == [task.node_id for task in cluster.running(batch)]


async def test_new_global_iteration_removes_all_old_tasks():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: State.COMPLETE
        await begin(cluster, builders.node(id="a"), batch := global_job())
        await cluster.update(batch, lambda spec: setattr(spec.task, "force_update", 1))
        old, new = sorted(cluster.tasks(batch), key=lambda task: task.job_iteration.index)
        assert State.REMOVE == old.desired_state
        assert (2, State.COMPLETE) == (new.job_iteration.index, new.status.state)


async def test_global_job_respects_constraints():
    async with Cluster() as cluster:
        batch = global_job()
        batch.spec.task.placement.constraints.append("node.labels.zone==a")
        await begin(
            cluster, builders.node(id="in", labels={"zone": "a"}), builders.node(id="out"), batch
        )
        assert ["in"] == [task.node_id for task in cluster.tasks(batch)]


async def test_job_above_task_limit_gets_no_tasks():
    async with Cluster() as cluster:
        await begin(
            cluster, oversized := job(total=1 << 40, concurrent=1 << 40), good := job(total=1)
        )
        assert [] == cluster.tasks(oversized)
        assert [0] == slot_numbers(cluster.running(good))


async def test_huge_job_with_low_concurrency_runs():
    async with Cluster() as cluster:
        await begin(cluster, long := job(total=1 << 40, concurrent=2))
        assert [0, 1] == slot_numbers(cluster.running(long))
