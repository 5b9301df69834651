"""The orchestrator for global services."""

from functools import partial
from random import Random

from swarmd import api
from swarmd.api import times
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from workers.manager.orchestrators import new_task
from workers.manager.orchestrators.global_services import add_unless_replaced, plan_node

Availability = api.NodeSpec.Availability
NodeState = api.NodeStatus.State
NGINX = builders.container("nginx")


def availability(value):
    return lambda node: setattr(node.spec, "availability", value)


def state(value):
    return lambda node: setattr(node.status, "state", value)


def node_ids(tasks):
    return sorted(task.node_id for task in tasks)


async def begin(cluster, *objects):
    await cluster.create(*objects)
    await cluster.start_leader()


async def test_each_node_gets_one_task():
    async with Cluster() as cluster:
        web = builders.service(replicas=None)
        await begin(cluster, builders.node(id="a"), builders.node(id="b"), web)
        assert ["a", "b"] == node_ids(cluster.running(web))
        assert {0} == {task.slot for task in cluster.tasks(web)}


async def test_joining_node_gets_a_task():
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.create(builders.node(id="b"))
        await cluster.settle()
        assert ["a", "b"] == node_ids(cluster.running(web))


async def test_joining_node_gets_a_task_of_every_service():
    async with Cluster() as cluster:
        first, second = builders.service(replicas=None), builders.service(replicas=None)
        await begin(cluster, first, second)
        await cluster.create(builders.node(id="a"))
        await cluster.settle()
        assert ["a"] == node_ids(cluster.running(first))
        assert ["a"] == node_ids(cluster.running(second))


async def test_constraints_exclude_nodes():
    async with Cluster() as cluster:
        web = builders.service(replicas=None)
        web.spec.task.placement.constraints.append("node.labels.zone==a")
        await begin(cluster, builders.node(id="in", labels={"zone": "a"}), web)
        await cluster.create(builders.node(id="out"))
        await cluster.settle()
        assert ["in"] == node_ids(cluster.tasks(web))


async def test_changed_constraints_evict_tasks():
    async with Cluster() as cluster:
        web = builders.service(replicas=None)
        a, b = builders.node(id="a", labels={"zone": "a"}), builders.node(id="b")
        await begin(cluster, a, b, web)
        await cluster.update(
            web, lambda spec: spec.task.placement.constraints.append("node.labels.zone==a")
        )
        assert ["a"] == node_ids(cluster.running(web))
        assert ["a"] == node_ids(cluster.desired(web))


async def test_drained_node_regains_task_when_activated():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.change(node, availability(Availability.DRAIN))
        assert [] == cluster.desired(web)
        assert [State.SHUTDOWN] == [task.status.state for task in cluster.tasks(web)]
        await cluster.change(node, availability(Availability.ACTIVE))
        assert ["a"] == node_ids(cluster.running(web))


async def test_reactivated_node_waits_for_old_task_to_stop():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), web := builders.service(replicas=None))
        cluster.ignores_stop.add(cluster.running(web)[0].id)
        await cluster.change(node, availability(Availability.DRAIN))
        await cluster.change(node, availability(Availability.ACTIVE))
        assert [State.READY] == [task.desired_state for task in cluster.desired(web)]
        cluster.ignores_stop.clear()
        await cluster.settle()
        assert cluster.desired(web) == cluster.running(web)


async def test_running_container_is_kept_on_a_down_node():
    async with Cluster() as cluster:
        web = builders.service(container_spec=NGINX, replicas=None)
        await begin(cluster, node := builders.node(id="a"), web)
        (task,) = cluster.running(web)
        await cluster.change(node, state(NodeState.DOWN))
        await cluster.change(node, state(NodeState.READY))
        assert [task.id] == [task.id for task in cluster.desired(web)]


async def test_starting_task_is_recreated_when_down_node_returns():
    async with Cluster() as cluster:
        cluster.behaviour = lambda _: api.TaskState.STARTING
        await begin(
            cluster,
            node := builders.node(id="a"),
            web := builders.service(container_spec=NGINX, replicas=None),
        )
        await cluster.change(node, state(NodeState.DOWN))
        assert [] == cluster.desired(web)
        cluster.behaviour = lambda _: api.TaskState.RUNNING
        await cluster.change(node, state(NodeState.READY))
        assert ["a"] == node_ids(cluster.running(web))


async def test_task_without_restarts_returns_with_its_node():
    no_restart = api.TaskSpec(container=NGINX)
    no_restart.restart.condition = api.RestartPolicy.RestartCondition.NONE
    async with Cluster() as cluster:
        web = builders.service(replicas=None, task_spec=no_restart)
        cluster.behaviour = lambda _: api.TaskState.STARTING
        await begin(cluster, node := builders.node(id="a"), web)
        await cluster.change(node, state(NodeState.DOWN))
        cluster.behaviour = lambda _: api.TaskState.RUNNING
        await cluster.change(node, state(NodeState.READY))
        assert ["a"] == node_ids(cluster.running(web))


async def test_paused_node_keeps_task_but_gets_no_new_ones():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.change(node, availability(Availability.PAUSE))
        assert ["a"] == node_ids(cluster.running(web))
        await cluster.create(later := builders.service(replicas=None))
        await cluster.settle()
        assert [] == cluster.tasks(later)


async def test_failed_task_on_paused_node_is_not_restarted():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.change(node, availability(Availability.PAUSE))
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(60)
        assert [State.SHUTDOWN] == [task.desired_state for task in cluster.tasks(web)]


async def test_failed_task_restarts_on_same_node_after_delay():
    async with Cluster() as cluster:
        await begin(
            cluster,
            builders.node(id="a"),
            web := builders.service(container_spec=NGINX, replicas=None),
        )
        await cluster.report(cluster.running(web)[0], State.FAILED)
        await cluster.advance(4.9)
        assert [] == cluster.running(web)
        await cluster.advance(0.2)
        assert ["a"] == node_ids(cluster.running(web))


async def test_restart_attempts_are_counted_per_node():
    limited = api.TaskSpec(container=builders.container())
    limited.restart.condition = api.RestartPolicy.RestartCondition.ANY
    limited.restart.max_attempts = 1
    limited.restart.delay.CopyFrom(times.duration(1))
    async with Cluster() as cluster:
        web = builders.service(replicas=None, task_spec=limited)
        cluster.behaviour = lambda task: State.FAILED if task.node_id == "a" else State.RUNNING
        await begin(cluster, builders.node(id="a"), builders.node(id="b"), web)
        await cluster.advance(60)
        assert ["a", "a", "b"] == node_ids(cluster.tasks(web))
        assert ["b"] == node_ids(cluster.running(web))


async def test_tasks_of_removed_node_are_deleted():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.delete(node)
        assert [] == cluster.tasks(web)


async def test_deleted_task_is_recreated():
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.delete(cluster.running(web)[0])
        assert ["a"] == node_ids(cluster.running(web))


async def test_tasks_of_removed_service_are_marked_for_removal():
    async with Cluster() as cluster:
        await begin(cluster, builders.node(id="a"), web := builders.service(replicas=None))
        await cluster.delete(web)
        assert {State.REMOVE} == {task.desired_state for task in cluster.tasks(web)}


async def test_new_leader_evicts_tasks_from_ineligible_nodes():
    async with Cluster() as cluster:
        web = builders.service(replicas=None)
        drained = builders.node(id="a", availability=Availability.DRAIN)
        on_drained = builders.task(web, slot=0, node_id="a", state=State.RUNNING)
        on_removed = builders.task(web, slot=0, node_id="gone", state=State.RUNNING)
        await begin(cluster, web, drained, on_drained, on_removed)
        assert [] == cluster.desired(web)


async def test_new_leader_stops_duplicate_tasks():
    async with Cluster() as cluster:
        web = builders.service(replicas=None)
        duplicates = [
            builders.task(web, slot=0, node_id="a", state=State.RUNNING) for _ in range(2)
        ]
        await begin(cluster, web, builders.node(id="a"), *duplicates)
        assert ["a"] == node_ids(cluster.desired(web))


async def test_new_leader_restarts_failed_tasks():
    async with Cluster() as cluster:
        web = builders.service(replicas=None)
        failed = builders.task(web, slot=0, node_id="a", state=State.FAILED)
        await begin(cluster, web, builders.node(id="a"), failed)
        await cluster.advance(5.1)
        assert ["a"] == node_ids(cluster.running(web))


async def test_node_change_does_not_duplicate_updated_task():
    async with Cluster() as cluster:
        await begin(cluster, node := builders.node(id="a"), web := builders.service(replicas=None))
        (old,) = cluster.running(web)
        changed = await cluster.update(web, lambda spec: spec.task.container.args.append("new"))
        (new,) = cluster.desired(web)
        template = new_task.template(changed, None, 0.0)
        add = partial(new_task.create, template=template, task_id="second", node_id="a")
        change = partial(add_unless_replaced, add=add, template=template, node=node, known={old.id})
        assert await cluster.store.update(change) is None
        assert [new.id] == [task.id for task in cluster.desired(web)]


async def test_replacement_waits_for_a_task_that_was_assigned_after_planning():
    async with Cluster() as cluster:
        web, node = builders.service(replicas=None), builders.node(id="a")
        old = builders.task(web, slot=0, node_id="a", state=State.PENDING)
        old.spec.container.args.append("old")
        old.spec_version.index = 1000
        await cluster.create(web, node, old)
        changes = plan_node(cluster.store.view(), node, [web], cluster.clock.now(), Random(0))

        def assign(tx):
            task = tx.tasks.copy(old.id)
            task.status.state = State.ASSIGNED
            tx.tasks.update(task)

        await cluster.store.batch([assign, *changes])
        assert [State.READY] == [task.desired_state for task in cluster.desired(web)]
