"""Rolling updates and rollbacks."""

from swarmd import api
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.orchestrators.updates import (
    Action,
    Order,
    begin,
    config,
    fails,
    image,
    images,
    service,
)

Availability = api.NodeSpec.Availability
Update = api.UpdateStatus.UpdateState


async def test_update_replaces_all_tasks_and_reports_status():
    async with Cluster() as cluster:
        await begin(cluster, web := service())
        await cluster.update(web, image("new"))
        assert ["new"] * 4 == images(cluster.running(web))
        status = cluster.get(web).update_status
        assert (Update.COMPLETED, "update completed") == (status.state, status.message)
        assert status.HasField("started_at")
        assert status.HasField("completed_at")
        assert {1} == set(cluster.max_running.values())


async def test_delay_applies_between_slots():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(delay=10)))
        await cluster.update(web, image("new"))
        assert ["host", "host", "new"] == images(cluster.running(web))
        status = cluster.get(web).update_status
        assert (Update.UPDATING, "update in progress") == (status.state, status.message)
        await cluster.advance(9.9)
        assert ["host", "host", "new"] == images(cluster.running(web))
        await cluster.advance(0.2)
        assert ["host", "new", "new"] == images(cluster.running(web))
        await cluster.advance(10)
        assert ["new"] * 3 == images(cluster.running(web))
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_parallelism_sets_batch_size():
    async with Cluster() as cluster:
        await begin(cluster, web := service(5, config(parallelism=2, delay=10)))
        await cluster.update(web, image("new"))
        assert 2 == images(cluster.running(web)).count("new")
        await cluster.advance(10)
        assert 4 == images(cluster.running(web)).count("new")


async def test_zero_parallelism_updates_all_slots():
    async with Cluster() as cluster:
        await begin(cluster, web := service(5, config(parallelism=0, delay=100)))
        await cluster.update(web, image("new"))
        assert ["new"] * 5 == images(cluster.running(web))


async def test_monitor_period_follows_the_first_and_the_last_task():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(monitor=20)))
        await cluster.update(web, image("new"))
        await cluster.advance(19.9)
        assert ["host", "host", "new"] == images(cluster.running(web))
        await cluster.advance(0.2)
        assert ["new"] * 3 == images(cluster.running(web))
        await cluster.advance(19.8)
        assert Update.UPDATING == cluster.get(web).update_status.state
        await cluster.advance(0.2)
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_start_first_keeps_the_old_task_until_the_new_one_runs():
    async with Cluster() as cluster:
        await begin(cluster, web := service(1, config(order=Order.START_FIRST)))
        cluster.behaviour = lambda task: (
            State.STARTING if task.spec.container.image == "new" else State.RUNNING
        )
        await cluster.update(web, image("new"))
        assert ["host"] == images(cluster.running(web))
        assert ["host", "new"] == images(cluster.desired(web))
        cluster.behaviour = lambda task: State.RUNNING
        await cluster.settle()
        assert ["new"] == images(cluster.running(web))
        assert ["new"] == images(cluster.desired(web))


async def test_repeated_start_first_updates_keep_at_most_two_tasks():
    async with Cluster() as cluster:
        cluster.behaviour = lambda task: (
            State.RUNNING if task.spec.container.image == "host" else State.PREPARING
        )
        await begin(cluster, web := service(1, config(order=Order.START_FIRST)))
        await cluster.update(web, image("stuck"))
        await cluster.update(web, image("stuck too"))
        assert ["host", "stuck too"] == images(cluster.desired(web))


async def test_stop_first_waits_for_the_old_task_to_stop():
    async with Cluster() as cluster:
        await cluster.create(builders.node())
        await begin(cluster, web := service(1))
        cluster.ignores_stop = {cluster.running(web)[0].id}
        await cluster.update(web, image("new"))
        assert ["host"] == images(cluster.running(web))
        cluster.ignores_stop = set()
        await cluster.settle()
        assert ["new"] == images(cluster.running(web))
        assert {1} == set(cluster.max_running.values())


async def test_failure_pauses_update_and_names_task():
    async with Cluster() as cluster:
        await begin(cluster, web := service(4, config(monitor=5)))
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        status = cluster.get(web).update_status
        assert Update.PAUSED == status.state
        reason = "update paused due to failure or early termination of task "
        assert status.message.startswith(reason)
        assert (
            "bad"
            == cluster.store.view()
            .tasks.get(status.message.removeprefix(reason))
            .spec.container.image
        )
        await cluster.advance(600)
        assert 3 == images(cluster.running(web)).count("host")


async def test_new_update_replaces_paused_update():
    async with Cluster() as cluster:
        await begin(cluster, web := service(2))
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        await cluster.update(web, image("good"))
        assert ["good"] * 2 == images(cluster.running(web))
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_failure_action_continue_completes_update():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(failure_action=Action.CONTINUE)))
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        assert [] == cluster.running(web)
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_failures_up_to_the_ratio_are_tolerated():
    async with Cluster() as cluster:
        await begin(cluster, web := service(10, config(max_failure_ratio=0.2)))
        broken = {1, 2}
        cluster.behaviour = lambda task: (
            State.FAILED
            if task.spec.container.image == "new" and task.slot in broken
            else State.RUNNING
        )
        await cluster.update(web, image("new"))
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_failures_above_ratio_pause_update():
    async with Cluster() as cluster:
        await begin(cluster, web := service(10, config(max_failure_ratio=0.19)))
        cluster.behaviour = lambda task: (
            State.FAILED
            if task.spec.container.image == "new" and task.slot in {1, 2}
            else State.RUNNING
        )
        await cluster.update(web, image("new"))
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_failure_after_monitor_period_and_delay_is_ignored():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(delay=30, monitor=5)))
        await cluster.update(web, image("new"))
        await cluster.advance(31)
        first = next(t for t in cluster.running(web) if t.spec.container.image == "new")
        await cluster.report(first, State.FAILED)
        assert Update.UPDATING == cluster.get(web).update_status.state


async def test_failure_within_monitor_period_counts():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(delay=30, monitor=5)))
        await cluster.update(web, image("new"))
        await cluster.advance(4)
        (first,) = [t for t in cluster.running(web) if t.spec.container.image == "new"]
        await cluster.report(first, State.FAILED)
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_rollback_uses_rollback_config():
    async with Cluster() as cluster:
        web = service(
            4,
            config(failure_action=Action.ROLLBACK, monitor=5),
            config(parallelism=0),
        )
        await begin(cluster, web)
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        stored = cluster.get(web)
        assert ["host"] * 4 == images(cluster.running(web))
        assert Update.ROLLBACK_COMPLETED == stored.update_status.state
        assert "rollback completed" == stored.update_status.message
        assert not stored.HasField("previous_spec")
        assert 1 == stored.spec_version.index


async def test_rollback_ignores_old_failures_from_before_the_clock_was_set_back():
    async with Cluster() as cluster:
        await begin(cluster, web := service(2, config(parallelism=0, monitor=5)))
        await cluster.update(web, image("good"))
        await cluster.advance(10)
        for task in cluster.running(web):
            await cluster.report(task, State.FAILED)
        await cluster.advance(10)
        cluster.clock.set(seconds=-13 * 3600)

        def release(spec):
            image("bad")(spec)
            spec.update.failure_action = Action.ROLLBACK

        await cluster.update(web, release)
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(60)
        assert ["good", "good"] == images(cluster.running(web))


async def test_rollback_message_names_failed_task():
    async with Cluster() as cluster:
        web = service(2, config(failure_action=Action.ROLLBACK), config(monitor=60))
        await begin(cluster, web)
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        status = cluster.get(web).update_status
        assert Update.ROLLBACK_STARTED == status.state
        reason = "update rolled back due to failure or early termination of task "
        assert status.message.startswith(reason)


async def test_rollback_is_never_rolled_back():
    async with Cluster() as cluster:
        rollback = config(failure_action=Action.ROLLBACK, monitor=5)
        await begin(cluster, web := service(4, rollback, rollback))
        cluster.behaviour = lambda task: State.FAILED if cluster.desired(web) else State.RUNNING
        await cluster.update(web, image("bad"))
        status = cluster.get(web).update_status
        assert Update.ROLLBACK_PAUSED == status.state
        reason = "rollback paused due to failure or early termination of task "
        assert status.message.startswith(reason)


async def test_failed_update_pauses_without_previous_spec():
    async with Cluster() as cluster:
        await begin(cluster, web := service(2, config(failure_action=Action.ROLLBACK)))
        cluster.behaviour = fails("bad")
        await cluster.stop()
        changed = await cluster.update(web, image("bad"))
        await cluster.change(changed, lambda updated: updated.ClearField("previous_spec"))
        await cluster.start_leader()
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_new_leader_continues_update():
    async with Cluster() as cluster:
        await begin(cluster, web := service(4, config(delay=10, monitor=3)))
        await cluster.update(web, image("new"))
        await cluster.advance(4)
        await cluster.start_leader()
        assert 1 == images(cluster.running(web)).count("new")
        await cluster.advance(6.1)
        assert 2 == images(cluster.running(web)).count("new")
        await cluster.start_leader()
        await cluster.advance(30)
        assert ["new"] * 4 == images(cluster.running(web))
        assert Update.COMPLETED == cluster.get(web).update_status.state
        assert {1} == set(cluster.max_running.values())


async def test_new_leader_counts_earlier_failures():
    async with Cluster() as cluster:
        await begin(cluster, web := service(10, config(delay=10, max_failure_ratio=0.1)))
        cluster.behaviour = fails("bad")
        await cluster.update(web, image("bad"))
        await cluster.start_leader()
        assert Update.UPDATING == cluster.get(web).update_status.state
        await cluster.advance(10.1)
        assert Update.PAUSED == cluster.get(web).update_status.state


async def test_new_update_supersedes_update_in_progress():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(delay=10)))
        await cluster.update(web, image("second"))
        await cluster.update(web, image("third"))
        assert ["host", "host", "third"] == images(cluster.running(web))
        await cluster.advance(25)
        assert ["third"] * 3 == images(cluster.running(web))


async def test_scaling_down_during_an_update_does_not_bring_tasks_back():
    async with Cluster() as cluster:
        await begin(cluster, web := service(4, config(delay=10)))
        await cluster.update(web, image("new"))
        await cluster.change(web, lambda updated: setattr(updated.spec.replicated, "replicas", 2))
        await cluster.advance(60)
        assert ["new", "new"] == images(cluster.running(web))
        assert ["new", "new"] == images(cluster.desired(web))


async def test_pending_scale_up_tasks_do_not_block_update():
    async with Cluster() as cluster:
        await begin(cluster, web := service(2))
        cluster.behaviour = lambda task: State.PENDING if task.slot > 2 else State.RUNNING

        def scale_up(spec):
            spec.task.container.image = "new"
            spec.replicated.replicas = 5

        await cluster.update(web, scale_up)
        assert ["new", "new"] == images(cluster.running(web))
        assert Update.COMPLETED == cluster.get(web).update_status.state


async def test_label_and_placement_changes_replace_no_tasks():
    async with Cluster() as cluster:
        await cluster.create(builders.node(labels={"zone": "a"}))
        await begin(cluster, web := service(2))
        before = [task.id for task in cluster.running(web)]

        def edit(spec):
            spec.annotations.labels["tier"] = "front"
            spec.task.placement.max_replicas = 7
            spec.task.placement.constraints.append("node.labels.zone==a")
            spec.task.placement.preferences.add().spread.spread_descriptor = "node.labels.zone"

        await cluster.update(web, edit)
        assert before == [task.id for task in cluster.running(web)]
        assert not cluster.get(web).HasField("update_status")


async def test_forced_update_replaces_unchanged_tasks():
    async with Cluster() as cluster:
        await begin(cluster, web := service(2))
        before = {task.id for task in cluster.running(web)}
        await cluster.update(web, lambda spec: setattr(spec.task, "force_update", 1))
        assert not before & {task.id for task in cluster.running(web)}


async def test_restart_during_update_uses_new_spec():
    async with Cluster() as cluster:
        await begin(cluster, web := service(3, config(delay=60)))
        await cluster.update(web, image("new"))
        old = [task for task in cluster.running(web) if task.spec.container.image == "host"]
        await cluster.report(old[-1], State.FAILED)
        await cluster.advance(5.1)
        assert ["host", "new", "new"] == images(cluster.running(web))


async def test_global_service_is_updated_node_by_node():
    async with Cluster() as cluster:
        await cluster.create(*(builders.node(id=name) for name in "abc"))
        await begin(cluster, web := service(None, config(delay=10)))
        await cluster.update(web, image("new"))
        assert ["host", "host", "new"] == images(cluster.running(web))
        await cluster.advance(25)
        assert ["new"] * 3 == images(cluster.running(web))
        assert {"a", "b", "c"} == {task.node_id for task in cluster.running(web)}
        assert {1} == set(cluster.max_running.values())


async def test_paused_node_keeps_old_task_until_activated():
    async with Cluster() as cluster:
        await cluster.create(*(builders.node(id=name) for name in "ab"))
        await begin(cluster, web := service(None, config(delay=10)))
        paused = cluster.store.view().nodes.get("a")
        await cluster.change(paused, lambda n: setattr(n.spec, "availability", Availability.PAUSE))
        await cluster.update(web, image("new"))
        await cluster.advance(60)
        assert ["host", "new"] == images(cluster.running(web))
        await cluster.change(paused, lambda n: setattr(n.spec, "availability", Availability.ACTIVE))
        assert ["new", "new"] == images(cluster.running(web))
