"""The scheduler's event loop against a real store."""

import asyncio
from collections.abc import AsyncIterator, Callable
from random import Random

import pytest

from swarmd import api
from swarmd.rules.labels import STACK, STARTED_BY
from swarmd.rules.scheduling.resources import discrete, named
from swarmd.store import MemoryBackend, Select, Store, Updated, WriteTx
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.manager.scheduler.cluster import node, reserving
from workers.manager.scheduler.scheduler import Scheduler

PENDING, ASSIGNED = api.TaskState.PENDING, api.TaskState.ASSIGNED
Change = Callable[[WriteTx], object]


class Cluster:
    """A store with helpers for changing and awaiting objects."""

    def __init__(self, store: Store, clock: FakeClock) -> None:
        self.store = store
        self.clock = clock

    async def put(self, *objects: api.Task | api.Node | api.Service) -> None:
        """Create the objects in one transaction."""
        tables = {api.Task: "tasks", api.Node: "nodes", api.Service: "services"}

        def change(tx: WriteTx) -> None:
            for obj in objects:
                getattr(tx, tables[type(obj)]).create(obj)

        await self.store.update(change)

    async def edit_task(self, task_id: str, edit: Callable[[api.Task], object]) -> None:
        def change(tx: WriteTx) -> None:
            task = tx.tasks.copy(task_id)
            edit(task)
            tx.tasks.update(task)

        await self.store.update(change)

    async def edit_node(self, node_id: str, edit: Callable[[api.Node], object]) -> None:
        def change(tx: WriteTx) -> None:
            stored = tx.nodes.copy(node_id)
            edit(stored)
            tx.nodes.update(stored)

        await self.store.update(change)

    def task(self, task_id: str) -> api.Task:
        stored = self.store.view().tasks.get(task_id)
        assert stored is not None
        return stored

    async def wait_task(self, task_id: str, condition: Callable[[api.Task], bool]) -> api.Task:
        async with asyncio.timeout(60), self.store.watch(Select(api.Task)) as watcher:
            while not condition(self.task(task_id)):
                await watcher.next()
        return self.task(task_id)

    async def wait_state(self, task_id: str, state: int) -> api.Task:
        return await self.wait_task(task_id, lambda task: task.status.state == state)

    async def settle(self) -> None:
        """Wait until the scheduler has processed all earlier changes."""
        probe = pending(None)
        await self.put(probe)
        await self.wait_task(probe.id, lambda task: bool(task.status.err or task.node_id))


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        yield Cluster(store, clock)


@pytest.fixture
async def running(cluster: Cluster) -> AsyncIterator[Cluster]:
    scheduler = Scheduler(cluster.store, cluster.clock, Random(0))
    scheduler_task = asyncio.create_task(scheduler.run())
    yield cluster
    scheduler_task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await scheduler_task


def service(**spec: object) -> api.Service:
    container = api.ContainerSpec(image="nginx")
    return builders.service(task_spec=api.TaskSpec(container=container, **spec))


def pending(owner: api.Service | None, **fields: object) -> api.Task:
    task = builders.task(owner, state=PENDING, **fields)
    task.status.message = "pending task scheduling"
    return task


async def test_pending_task_is_assigned_to_a_node(running: Cluster) -> None:
    web = service()
    task = pending(web)
    await running.put(web, node("n1"), task)
    result = await running.wait_state(task.id, ASSIGNED)
    assert "n1" == result.node_id
    assert "scheduler assigned task to node" == result.status.message
    assert int(running.clock.now()) == result.status.timestamp.seconds


async def test_exclusions_are_reported_in_event_not_status(running: Cluster) -> None:
    web = service(**reserving(nano_cpus=10**9))
    task = pending(web)
    async with running.store.watch(Select(api.Task, {Updated})) as watcher:
        await running.put(web, node("n1"), node("n2", cpus=0.5), task)
        (assigned, _) = await watcher.next()
    assert isinstance(assigned, Updated)
    assert "other nodes excluded: insufficient resources on 1 node" == assigned.reason
    assert "scheduler assigned task to node" == assigned.object.status.message


async def test_existing_pending_tasks_are_assigned_at_startup(cluster: Cluster) -> None:
    web = service()
    tasks = [pending(web) for _ in range(10)]
    await cluster.put(web, node("n1"), node("n2"), *tasks)
    scheduler_task = asyncio.create_task(Scheduler(cluster.store, cluster.clock, Random(0)).run())
    for task in tasks:
        await cluster.wait_state(task.id, ASSIGNED)
    scheduler_task.cancel()
    node_ids = [cluster.task(task.id).node_id for task in tasks]
    assert (5, 5) == (node_ids.count("n1"), node_ids.count("n2"))


async def test_new_task_is_left_to_the_allocator(running: Cluster) -> None:
    web = service()
    task = builders.task(web)
    await running.put(web, node("n1"), task)
    await running.settle()
    assert api.TaskState.NEW == running.task(task.id).status.state


async def test_unschedulable_task_reports_error_and_keeps_message(running: Cluster) -> None:
    web = service(**reserving(nano_cpus=100 * 10**9))
    task = pending(web)
    await running.put(web, node("n1"), node("n2"), node("n3"), task)
    result = await running.wait_task(task.id, lambda task: bool(task.status.err))
    assert "no suitable node (insufficient resources on 3 nodes)" == result.status.err
    assert "pending task scheduling" == result.status.message
    assert PENDING == result.status.state


async def test_large_backlog_is_explained_once_and_placed_later(
    running: Cluster,
) -> None:
    web = service(placement=api.Placement(constraints=["node.labels.zone == x"]))
    tasks = [pending(web) for _ in range(10_000)]
    await running.put(web, node("n1"), node("n2"))
    for batch in (tasks[start : start + 2_000] for start in range(0, 10_000, 2_000)):
        await running.put(*batch)
    for task in tasks:
        result = await running.wait_task(task.id, lambda task: bool(task.status.err))
        assert "no suitable node (scheduling constraints not satisfied on 2 nodes)" == (
            result.status.err
        )
    version = running.task(tasks[0].id).meta.version.index
    await running.edit_node("n1", lambda node: node.spec.annotations.labels.update(other="x"))
    await running.settle()
    assert version == running.task(tasks[0].id).meta.version.index  # the status was not rewritten
    await running.edit_node("n2", lambda node: node.spec.annotations.labels.update(zone="x"))
    for task in tasks:
        assert "n2" == (await running.wait_state(task.id, ASSIGNED)).node_id


@pytest.mark.parametrize(
    ("labels", "fix"),
    [
        ({STARTED_BY: "root:/srv"}, "repeat its `swarmd start` command there"),
        ({STACK: "shop"}, "change the constraint in its file, and deploy again"),
        ({}, "run `swarmctl service update --constraint-rm 'node.id == n1' web`"),
    ],
)
async def test_constraint_on_a_removed_node_names_it_and_the_fix(running: Cluster, labels, fix):
    def remove(tx: WriteTx) -> None:
        tx.nodes.delete("n1")
        tx.clusters.create(builders.cluster(blacklisted_certificates={"n1": {}}))

    old = node("n1")
    old.description.hostname = "old"
    await running.put(old, node("n2"))
    await running.settle()
    await running.store.update(remove)
    bound, mistyped = (
        service(placement=api.Placement(constraints=[f"node.id == {name}"])) for name in ("n1", "x")
    )
    task, other = pending(bound), pending(mistyped)
    task.service_annotations.CopyFrom(api.Annotations(name="web", labels=labels))
    await running.put(bound, mistyped, task, other)
    await running.wait_task(other.id, lambda task: "constraints not satisfied" in task.status.err)
    await running.settle()
    await Scheduler(running.store, running.clock, Random(0)).schedule_existing()  # a new leader
    expected = f"pinned to the removed server old; to run it on another one, {fix}"
    assert expected == running.task(task.id).status.err


async def test_cluster_without_nodes_gives_no_reason(running: Cluster) -> None:
    web = service()
    task = pending(web)
    await running.put(web, task)
    result = await running.wait_task(task.id, lambda task: bool(task.status.err))
    assert "no suitable node" == result.status.err


async def test_pending_task_is_assigned_when_node_joins(running: Cluster) -> None:
    web = service()
    task = pending(web)
    await running.put(web, task)
    await running.wait_task(task.id, lambda task: bool(task.status.err))
    await running.put(node("n1"))
    result = await running.wait_state(task.id, ASSIGNED)
    assert "" == result.status.err


async def test_pending_task_is_assigned_when_another_exits(running: Cluster) -> None:
    web = service(**reserving(nano_cpus=3 * 10**9))
    first, second = pending(web), pending(web)
    await running.put(web, node("n1", cpus=4), first, second)
    await running.wait_state(first.id, ASSIGNED)
    await running.wait_task(second.id, lambda task: bool(task.status.err))
    await running.edit_task(first.id, shut_down)
    assert "n1" == (await running.wait_state(second.id, ASSIGNED)).node_id


async def test_pending_task_is_assigned_when_another_is_deleted(running: Cluster) -> None:
    web = service(**reserving(nano_cpus=3 * 10**9))
    first, second = pending(web), pending(web)
    await running.put(web, node("n1", cpus=4), first, second)
    await running.wait_task(second.id, lambda task: bool(task.status.err))
    await running.store.update(lambda tx: tx.tasks.delete(first.id))
    await running.wait_state(second.id, ASSIGNED)


async def test_drained_node_gets_no_task_until_it_is_active_again(running: Cluster) -> None:
    web = service()
    task = pending(web)
    await running.put(node("n1", availability=api.NodeSpec.Availability.DRAIN), web, task)
    result = await running.wait_task(task.id, lambda task: bool(task.status.err))
    assert "no suitable node (1 node not available for new tasks)" == result.status.err
    active = api.NodeSpec.Availability.ACTIVE
    await running.edit_node("n1", lambda stored: setattr(stored.spec, "availability", active))
    await running.wait_state(task.id, ASSIGNED)


async def test_removed_node_gets_no_task(running: Cluster) -> None:
    web = service()
    removed, first, waiting = node("n1"), pending(web), pending(web)
    await running.put(web, removed, first)
    await running.wait_state(first.id, ASSIGNED)
    await running.store.update(lambda tx: tx.nodes.delete(removed.id))
    await running.put(waiting)
    result = await running.wait_task(waiting.id, lambda task: bool(task.status.err))
    assert "no suitable node" == result.status.err
    await running.put(node("n2"))
    assert "n2" == (await running.wait_state(waiting.id, ASSIGNED)).node_id


async def test_preassigned_task_is_not_confirmed_on_drained_node(running: Cluster) -> None:
    host = node("n1", availability=api.NodeSpec.Availability.DRAIN)
    web = service()
    task = pending(web, node_id="n1")
    await running.put(web, host, task)
    result = await running.wait_task(task.id, lambda task: bool(task.status.err))
    assert "1 node not available for new tasks" == result.status.err


async def test_task_of_a_global_service_is_confirmed_on_its_node(running: Cluster) -> None:
    agent = builders.service(replicas=None, task_spec=service().spec.task)
    task = pending(agent, node_id="n2")
    await running.put(agent, node("n1"), node("n2"), task)
    result = await running.wait_state(task.id, ASSIGNED)
    assert "n2" == result.node_id
    assert "scheduler confirmed task can run on preassigned node" == result.status.message


async def test_task_of_a_global_service_that_does_not_fit_waits_on_its_node(
    running: Cluster,
) -> None:
    spec = service(**reserving(nano_cpus=3 * 10**9)).spec.task
    agent = builders.service(replicas=None, task_spec=spec)
    task = pending(agent, node_id="n2")
    await running.put(agent, node("n1"), node("n2", cpus=1), task)
    result = await running.wait_task(task.id, lambda task: bool(task.status.err))
    assert ("n2", PENDING) == (result.node_id, result.status.state)
    assert "insufficient resources on 1 node" == result.status.err
    nano_cpus = 9 * 10**9
    await running.edit_node(
        "n2", lambda n: setattr(n.description.resources, "nano_cpus", nano_cpus)
    )
    await running.wait_state(task.id, ASSIGNED)


async def test_stopped_pending_task_is_shut_down(
    running: Cluster,
) -> None:
    web = service()
    task = pending(web)
    await running.put(web, task)
    await running.wait_task(task.id, lambda task: bool(task.status.err))
    shutdown = api.TaskState.SHUTDOWN
    await running.edit_task(task.id, lambda stored: setattr(stored, "desired_state", shutdown))
    result = await running.wait_state(task.id, shutdown)
    assert ("", "") == (result.node_id, result.status.err)


async def test_job_task_is_scheduled(running: Cluster) -> None:
    web = service()
    task = pending(web, desired_state=api.TaskState.COMPLETE)
    await running.put(web, node("n1"), task)
    await running.wait_state(task.id, ASSIGNED)


async def test_outdated_decision_is_retried(
    cluster: Cluster,
) -> None:
    web = service()
    task = pending(web)
    await cluster.put(web, node("n1"), task)
    scheduler_task = asyncio.create_task(Scheduler(cluster.store, cluster.clock, Random(0)).run())
    # This edit commits before the scheduler's first decision, which is then outdated.
    down = api.NodeStatus.State.DOWN
    await cluster.edit_node("n1", lambda stored: setattr(stored.status, "state", down))
    result = await cluster.wait_task(task.id, lambda task: bool(task.status.err))
    assert "no suitable node (1 node not available for new tasks)" == result.status.err
    assert "" == result.node_id
    scheduler_task.cancel()


async def test_failing_node_is_avoided(running: Cluster) -> None:
    web = service()
    busy = [pending(web, node_id="n2") for _ in range(5)]
    await running.put(web, node("n1"), node("n2"), *busy)
    for task in busy:
        await running.wait_state(task.id, ASSIGNED)
    for _ in range(5):
        task = pending(web)
        await running.put(task)
        assert "n1" == (await running.wait_state(task.id, ASSIGNED)).node_id
        await running.edit_task(task.id, fail)
    task = pending(web)
    await running.put(task)
    assert "n2" == (await running.wait_state(task.id, ASSIGNED)).node_id


async def test_failures_expire_after_five_minutes(running: Cluster) -> None:
    web = service()
    busy = pending(web, node_id="n2")
    await running.put(web, node("n1"), node("n2"), busy)
    await running.wait_state(busy.id, ASSIGNED)
    for _ in range(5):
        task = pending(web)
        await running.put(task)
        assert "n1" == (await running.wait_state(task.id, ASSIGNED)).node_id
        await running.edit_task(task.id, fail)
    running.clock.advance(seconds=301)
    task = pending(web)
    await running.put(task)
    assert "n1" == (await running.wait_state(task.id, ASSIGNED)).node_id


async def test_assigned_generic_resources_are_written_to_the_task(running: Cluster) -> None:
    web = service(**reserving(generic=[discrete("gpu", 1)]))
    first, second = pending(web), pending(web)
    gpu_node = node("n1")
    gpu_node.description.resources.generic.extend([named("gpu", "a"), named("gpu", "b")])
    await running.put(web, gpu_node, first, second)
    result = [await running.wait_state(task.id, ASSIGNED) for task in (first, second)]
    resources = [list(task.assigned_generic_resources) for task in result]
    assert [[named("gpu", "a")], [named("gpu", "b")]] == resources


async def test_thousand_tasks_are_spread_evenly(running: Cluster) -> None:
    web = service()
    tasks = [pending(web) for _ in range(1000)]
    await running.put(web, *(node(f"n{i}") for i in range(30)))
    await running.store.batch([lambda tx, obj=obj: tx.tasks.create(obj) for obj in tasks])
    for task in tasks:
        await running.wait_state(task.id, ASSIGNED)
    node_ids = [running.task(task.id).node_id for task in tasks]
    counts = [node_ids.count(f"n{i}") for i in range(30)]
    assert max(counts) - min(counts) <= 1


def shut_down(task: api.Task) -> None:
    task.status.state = task.desired_state = api.TaskState.SHUTDOWN


def fail(task: api.Task) -> None:
    task.status.state = api.TaskState.FAILED
