"""The orchestrator for replicated services."""

from itertools import pairwise

import pytest

from swarmd import api
from swarmd.api import services, times
from swarmd.store import Select
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from workers.manager.orchestrators import batch_loop

Availability = api.NodeSpec.Availability
NodeState = api.NodeStatus.State
NGINX = builders.container("nginx")


def with_restart(**policy):
    return api.TaskSpec(container=builders.container(), restart=api.RestartPolicy(**policy))


def scale(replicas):
    def edit(service):
        service.spec.replicated.replicas = replicas

    return edit


def slot_numbers(tasks):
    return [task.slot for task in tasks]


async def test_new_service_gets_one_task_per_slot():
    async with Cluster() as cluster:
        await cluster.start_leader()
        web = builders.service("web", replicas=3)
        await cluster.create(web)
        await cluster.settle()
        assert [1, 2, 3] == slot_numbers(cluster.running(web))
        assert not cluster.get(web).HasField("update_status")


async def test_zero_replicas_creates_no_tasks():
    async with Cluster() as cluster:
        await cluster.start_leader()
        await cluster.create(web := builders.service(replicas=0))
        await cluster.settle()
        assert [] == cluster.tasks(web)


async def test_scale_up_fills_free_slots():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=2))
        await cluster.start_leader()
        await cluster.change(web, scale(4))
        assert [1, 2, 3, 4] == slot_numbers(cluster.running(web))


async def test_scale_down_removes_highest_slots():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=4))
        await cluster.start_leader()
        await cluster.change(web, scale(1))
        assert [1] == slot_numbers(cluster.desired(web))
        removed = [task for task in cluster.tasks(web) if task.desired_state == State.REMOVE]
        assert [2, 3, 4] == slot_numbers(removed)


async def test_slot_being_removed_can_be_refilled():
    never = with_restart(condition=api.RestartPolicy.RestartCondition.NONE)
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=3, task_spec=never))
        await cluster.start_leader()
        await cluster.change(web, scale(1))
        await cluster.change(web, scale(3))
        assert [1, 2, 3] == slot_numbers(cluster.desired(web))


async def test_scale_down_removes_slot_history():
    never = with_restart(condition=api.RestartPolicy.RestartCondition.NONE)
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=2, task_spec=never))
        await cluster.start_leader()
        await cluster.update(web, lambda spec: spec.task.container.args.append("new"))
        await cluster.advance(6)
        ended = [task for task in cluster.tasks(web) if task.status.state == State.SHUTDOWN]
        assert [1, 2] == slot_numbers(ended)
        await cluster.change(web, scale(1))
        assert {State.REMOVE} == {
            task.desired_state for task in cluster.tasks(web) if task.slot == 2
        }


async def test_refilled_slot_waits_for_old_task_to_stop():
    async with Cluster() as cluster:
        await cluster.create(builders.node(id="a"), web := builders.service(replicas=2))
        await cluster.start_leader()
        old = cluster.running(web)[1]
        cluster.ignores_stop.add(old.id)
        await cluster.change(web, scale(1))
        await cluster.change(web, scale(2))
        new = cluster.desired(web)[1]
        assert (old.slot, State.READY) == (new.slot, new.desired_state)
        cluster.ignores_stop.clear()
        await cluster.settle()
        assert [1, 2] == slot_numbers(cluster.running(web))


async def test_tasks_of_removed_service_are_marked_for_removal():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=2))
        await cluster.start_leader()
        await cluster.delete(web)
        assert {State.REMOVE} == {task.desired_state for task in cluster.tasks(web)}
        assert 2 == len(cluster.tasks(web))


async def test_deleted_task_is_recreated():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=2))
        await cluster.start_leader()
        await cluster.delete(cluster.tasks(web)[0])
        assert [1, 2] == slot_numbers(cluster.running(web))


async def test_failed_task_restarts_after_delay():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(container_spec=NGINX, replicas=1))
        await cluster.start_leader()
        (first,) = cluster.tasks(web)
        await cluster.report(first, State.FAILED)
        old, new = cluster.tasks(web)
        assert (State.SHUTDOWN, State.FAILED) == (old.desired_state, old.status.state)
        assert (State.READY, State.READY) == (new.desired_state, new.status.state)
        await cluster.advance(4.9)
        assert [] == cluster.running(web)
        await cluster.advance(0.2)
        assert [new.id] == [task.id for task in cluster.running(web)]


async def test_rejected_replacement_waits_out_its_delay():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(container_spec=NGINX, replicas=1))
        await cluster.start_leader()
        await cluster.report(cluster.tasks(web)[0], State.FAILED)
        await cluster.report(cluster.tasks(web)[1], State.REJECTED)
        assert 2 == len(cluster.tasks(web))
        await cluster.advance(5)
        assert 3 == len(cluster.tasks(web))


async def test_on_failure_does_not_restart_completed_task():
    on_failure = with_restart(condition=api.RestartPolicy.RestartCondition.ON_FAILURE)
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=2, task_spec=on_failure))
        await cluster.start_leader()
        await cluster.report(cluster.tasks(web)[0], State.COMPLETE)
        await cluster.report(cluster.tasks(web)[1], State.FAILED)
        await cluster.advance(60)
        assert [2] == slot_numbers(cluster.running(web))


async def test_exited_task_occupies_slot_until_update():
    never = with_restart(condition=api.RestartPolicy.RestartCondition.NONE)
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=1, task_spec=never))
        await cluster.start_leader()
        await cluster.report(cluster.tasks(web)[0], State.FAILED)
        await cluster.start_leader()
        assert 1 == len(cluster.tasks(web))
        await cluster.update(web, lambda spec: setattr(spec.task, "force_update", 1))
        assert [1] == slot_numbers(cluster.running(web))


async def test_max_attempts_limits_restarts():
    limited = with_restart(
        condition=api.RestartPolicy.RestartCondition.ANY,
        delay=times.duration(1),
        max_attempts=2,
    )
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=1, task_spec=limited))
        cluster.behaviour = lambda task: State.FAILED
        await cluster.start_leader()
        await cluster.advance(100)
        assert 3 == len(cluster.tasks(web))
        await cluster.start_leader()
        await cluster.advance(100)
        assert 3 == len(cluster.tasks(web))


async def test_restarts_before_the_window_do_not_count():
    windowed = with_restart(
        condition=api.RestartPolicy.RestartCondition.ANY,
        delay=times.duration(0),
        max_attempts=1,
        window=times.duration(10),
    )
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=1, task_spec=windowed))
        await cluster.start_leader()
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(11)
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(1)
        assert 1 == len(cluster.running(web))
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(1)
        assert 0 == len(cluster.running(web))


async def test_crash_loop_backs_off_and_is_reported():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(container_spec=NGINX, replicas=1))
        cluster.behaviour = lambda task: State.FAILED
        await cluster.start_leader()
        await cluster.advance(3600)
        created = sorted(task.meta.created_at.seconds for task in cluster.tasks(web))
        waits = [later - earlier for earlier, later in pairwise(created)]
        assert [0, 5, 5] == waits[:3]
        assert sorted(waits[:6]) == waits[:6]
        assert max(waits) <= 300
        assert all(wait >= 150 for wait in waits[8:])
        assert "(crash-looping)" in cluster.tasks(web)[4].status.message
        assert cluster.tasks(web)[4].status.message.startswith(
            "pending task scheduling: restart 5 in "
        )


async def test_stable_task_resets_backoff():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=1))
        cluster.behaviour = lambda task: State.FAILED
        await cluster.start_leader()
        await cluster.advance(100)
        cluster.behaviour = lambda task: State.RUNNING
        await cluster.advance(400)
        (stable,) = cluster.running(web)
        await cluster.report(stable, State.FAILED)
        assert "pending task scheduling" == cluster.desired(web)[0].status.message
        await cluster.advance(5.1)
        assert 1 == len(cluster.running(web))


async def test_drained_tasks_move_after_stopping():
    async with Cluster() as cluster:
        drained, good = builders.node(id="a"), builders.node(id="b")
        await cluster.create(drained, good, web := builders.service(replicas=4))
        await cluster.start_leader()
        assert 2 == len([task for task in cluster.running(web) if task.node_id == "a"])
        await cluster.change(drained, lambda n: setattr(n.spec, "availability", Availability.DRAIN))
        assert ["b"] * 4 == [task.node_id for task in cluster.running(web)]
        assert {1} == set(cluster.max_running.values())


@pytest.mark.parametrize("grace", [0, 300])
async def test_stuck_task_blocks_replacement_for_grace_period_plus_timeout(grace: int):
    async with Cluster() as cluster:
        drained = builders.node(id="a")
        spec = with_restart(condition=api.RestartPolicy.RestartCondition.ANY)
        spec.container.stop_grace_period.CopyFrom(times.duration(grace))
        await cluster.create(drained, web := builders.service(replicas=1, task_spec=spec))
        await cluster.start_leader()
        cluster.ignores_stop = {cluster.running(web)[0].id}
        await cluster.create(builders.node(id="b"))
        await cluster.change(drained, lambda n: setattr(n.spec, "availability", Availability.DRAIN))
        await cluster.advance(grace + 59)
        assert 1 == len(cluster.running(web))
        await cluster.advance(2)
        assert 2 == len(cluster.running(web))


async def test_tasks_of_down_node_move_without_waiting_for_them_to_stop():
    async with Cluster() as cluster:
        lost, good = builders.node(id="a"), builders.node(id="b")
        await cluster.create(lost, good, web := builders.service(replicas=2))
        await cluster.start_leader()
        (lost_task,) = [task for task in cluster.running(web) if task.node_id == "a"]
        cluster.ignores_stop = {lost_task.id}
        await cluster.change(lost, lambda n: setattr(n.status, "state", NodeState.DOWN))
        await cluster.advance(15)
        new = [task for task in cluster.desired(web) if task.slot == lost_task.slot]
        assert [State.RUNNING] == [task.desired_state for task in new]
        assert State.SHUTDOWN == cluster.get(lost_task).desired_state


async def test_tasks_of_removed_node_move():
    async with Cluster() as cluster:
        removed, good = builders.node(id="a"), builders.node(id="b")
        await cluster.create(removed, good, web := builders.service(replicas=2))
        await cluster.start_leader()
        await cluster.delete(removed)
        assert ["b", "b"] == [task.node_id for task in cluster.desired(web)]


async def test_paused_node_keeps_tasks():
    async with Cluster() as cluster:
        await cluster.create(node := builders.node(id="a"), web := builders.service(replicas=2))
        await cluster.start_leader()
        before = [task.id for task in cluster.running(web)]
        await cluster.change(node, lambda n: setattr(n.spec, "availability", Availability.PAUSE))
        assert before == [task.id for task in cluster.running(web)]


async def test_new_leader_restarts_failed_tasks():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(replicas=2))
        await cluster.start_leader()
        await cluster.stop()
        await cluster.report(cluster.tasks(web)[0], State.FAILED)
        await cluster.start_leader()
        await cluster.advance(5.1)
        assert [1, 2] == slot_numbers(cluster.running(web))


async def test_new_leader_preserves_restart_delay():
    async with Cluster() as cluster:
        await cluster.create(web := builders.service(container_spec=NGINX, replicas=1))
        await cluster.start_leader()
        await cluster.report(cluster.tasks(web)[0], State.FAILED)
        await cluster.advance(3)
        await cluster.start_leader()
        await cluster.advance(1.9)
        assert 0 == len(cluster.running(web))
        await cluster.advance(0.2)
        assert 1 == len(cluster.running(web))


async def test_new_leader_removes_tasks_of_deleted_services():
    async with Cluster() as cluster:
        await cluster.create(orphan := builders.task(builders.service()))
        await cluster.create(attachment := builders.task())
        await cluster.start_leader()
        assert State.REMOVE == cluster.get(orphan).desired_state
        assert State.RUNNING == cluster.get(attachment).desired_state


async def test_new_leader_removes_surplus_slots():
    async with Cluster() as cluster:
        web = builders.service(replicas=1)
        await cluster.create(web, builders.task(web, slot=1), builders.task(web, slot=2))
        await cluster.start_leader()
        assert [1] == slot_numbers(cluster.desired(web))


async def test_cluster_log_driver_is_default():
    async with Cluster() as cluster:
        await cluster.start_leader()
        default = cluster.store.view().clusters.find()[0]
        await cluster.change(
            default, lambda c: c.spec.task_defaults.log_driver.MergeFrom(api.Driver(name="syslog"))
        )
        await cluster.create(web := builders.service(replicas=1))
        await cluster.settle()
        assert "syslog" == cluster.tasks(web)[0].log_driver.name


async def test_large_service_does_not_starve_others(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(batch_loop, "BATCH_SIZE", 10)
    async with Cluster(agent=False) as cluster:
        await cluster.create(large := builders.service(replicas=1_000))
        await cluster.create(small := builders.service(replicas=3))
        await cluster.start_leader()
        versions = [task.meta.version.index for task in cluster.tasks(large)]
        assert 1_000 == len(versions)
        assert max(task.meta.version.index for task in cluster.tasks(small)) < max(versions)


async def test_scale_down_cancels_pending_task_creation(
    monkeypatch: pytest.MonkeyPatch,
):
    monkeypatch.setattr(batch_loop, "BATCH_SIZE", 10)
    async with Cluster(agent=False) as cluster:
        await cluster.start_leader()
        await cluster.create(large := builders.service(replicas=1_000))
        async with cluster.store.watch(Select(api.Task)) as watcher:
            await watcher.next()
        await cluster.change(large, scale(2))
        assert 2 == len(cluster.desired(large))
        assert len(cluster.tasks(large)) < 500


async def test_service_above_task_limit_waits_until_scaled_down():
    async with Cluster() as cluster:
        await cluster.create(oversized := builders.service(replicas=services.MAX_TASKS + 1))
        await cluster.create(web := builders.service(replicas=2))
        await cluster.start_leader()
        assert [] == cluster.tasks(oversized)
        assert [1, 2] == slot_numbers(cluster.running(web))
        await cluster.change(oversized, scale(2))
        assert [1, 2] == slot_numbers(cluster.running(oversized))
