"""Tests for the constraint enforcer."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

import pytest

from swarmd import api
from swarmd.rules.scheduling import resources
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.orchestrators.enforcers.constraint_enforcer import (
    MESSAGE,
    REASON,
    ConstraintEnforcer,
)

Availability = api.NodeSpec.Availability
State = api.TaskState
GIB = builders.GIB


@asynccontextmanager
async def enforcing(*objects):
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        await store_helpers.add(store, *objects)
        running = asyncio.create_task(ConstraintEnforcer(store, clock, Random(0)).run())
        await settle()
        yield store
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def settle():
    for _ in range(30):
        await asyncio.sleep(0)


async def edit(store, obj, change):
    await store_helpers.edit(store, obj, change)
    await settle()


def rejected_ids(store):
    return {task.id for task in store.view().tasks.find() if task.status.state == State.REJECTED}


def constrained_service(*expressions):
    web = builders.service()
    web.spec.task.placement.constraints.extend(expressions)
    return web


def task_on(service, node, **fields):
    fields = {"state": State.RUNNING, **fields}
    return builders.task(service, node_id=node.id, **fields)


def reserving_service(cpus=0.0, gib=0.0):
    web = builders.service()
    web.spec.task.resources.reservations.nano_cpus = int(cpus * builders.NANO)
    web.spec.task.resources.reservations.memory_bytes = int(gib * GIB)
    return web


async def test_removed_label_rejects_task_with_reason():
    node, web = builders.node(labels={"zone": "a"}), constrained_service("node.labels.zone==a")
    task = task_on(web, node)
    async with enforcing(node, web, task) as store:
        assert set() == rejected_ids(store)
        await edit(store, node, lambda copy: copy.spec.annotations.labels.clear())
        assert {task.id} == rejected_ids(store)
        current = store.view().tasks.get(task.id)
        assert (MESSAGE, REASON) == (current.status.message, current.status.err)
        assert "assigned node no longer meets constraints" == current.status.err
        assert State.RUNNING == current.desired_state


async def test_existing_violations_are_rejected_at_startup():
    node, web = builders.node(), constrained_service("node.labels.zone==a")
    async with enforcing(node, web, task := task_on(web, node)) as store:
        assert {task.id} == rejected_ids(store)


@pytest.mark.parametrize("availability", [Availability.DRAIN, Availability.PAUSE])
async def test_inactive_node_is_ignored(availability):
    node, web = builders.node(availability=availability), constrained_service("node.labels.zone==a")
    async with enforcing(node, web, task_on(web, node)) as store:
        assert set() == rejected_ids(store)


async def test_role_change_is_enforced():
    node, web = builders.node(role=api.NodeRole.MANAGER), constrained_service("node.role==manager")
    async with enforcing(node, web, task := task_on(web, node)) as store:
        await edit(store, node, lambda copy: setattr(copy, "role", api.NodeRole.WORKER))
        assert {task.id} == rejected_ids(store)


async def test_current_service_constraints_are_used():
    node, web = builders.node(labels={"zone": "a"}), builders.service()
    task = task_on(web, node)
    web.spec.task.placement.constraints.append("node.labels.zone==a")
    async with enforcing(node, web, task) as store:
        assert set() == rejected_ids(store)
        await edit(store, node, lambda copy: copy.spec.annotations.labels.clear())
        assert {task.id} == rejected_ids(store)


async def test_task_without_service_uses_own_constraints():
    node = builders.node()
    task = task_on(constrained_service("node.labels.zone==a"), node)
    async with enforcing(node, task) as store:
        assert {task.id} == rejected_ids(store)


async def test_reduced_cpus_reject_excess_task():
    node, web = builders.node(cpus=2), reserving_service(cpus=1)
    old, new = task_on(web, node), task_on(web, node)
    async with enforcing(node, web, old) as store:
        await store.update(lambda tx: tx.tasks.create(new))
        await edit(
            store,
            node,
            lambda copy: setattr(copy.description.resources, "nano_cpus", builders.NANO),
        )
        assert 1 == len(rejected_ids(store))


async def test_pending_task_consumes_no_resources():
    node, large, small = builders.node(cpus=2), reserving_service(cpus=2), reserving_service(cpus=1)
    pending, running = task_on(large, node, state=State.PENDING), task_on(small, node)
    async with enforcing(node, large, small, pending, running) as store:
        await edit(store, node, lambda copy: copy.spec.annotations.labels.update(a="b"))
        assert set() == rejected_ids(store)


async def test_insufficient_memory_rejects_task():
    node, web = builders.node(memory_bytes=GIB), reserving_service(gib=2)
    async with enforcing(node, web, task := task_on(web, node)) as store:
        assert {task.id} == rejected_ids(store)


async def test_finished_and_stopping_tasks_consume_no_resources():
    node, web = builders.node(cpus=1), reserving_service(cpus=1)
    finished = task_on(web, node, state=State.COMPLETE, desired_state=State.COMPLETE)
    stopping = task_on(web, node, desired_state=State.SHUTDOWN)
    async with enforcing(node, web, finished, stopping, task_on(web, node)) as store:
        assert set() == rejected_ids(store)


async def test_removed_named_resource_rejects_only_its_task():
    gpus = [resources.named("gpu", name) for name in ("one", "two")]
    node, web = builders.node(), builders.service()
    node.description.resources.generic.extend(gpus)
    kept = task_on(web, node, assigned_generic_resources=gpus[:1])
    evicted = task_on(web, node, assigned_generic_resources=gpus[1:])
    async with enforcing(node, web, kept, evicted) as store:
        assert set() == rejected_ids(store)
        await edit(store, node, lambda copy: copy.description.resources.generic.pop())
        assert {evicted.id} == rejected_ids(store)


async def test_reduced_discrete_resource_rejects_excess_task():
    node, web = builders.node(), builders.service()
    node.description.resources.generic.append(resources.discrete("fpga", 2))
    fpga = [resources.discrete("fpga", 1)]
    tasks = [task_on(web, node, assigned_generic_resources=fpga) for _ in range(2)]
    async with enforcing(node, web, *tasks) as store:
        assert set() == rejected_ids(store)

        def shrink(copy):
            copy.description.resources.generic[0].discrete_resource_spec.value = 1

        await edit(store, node, shrink)
        assert 1 == len(rejected_ids(store))
