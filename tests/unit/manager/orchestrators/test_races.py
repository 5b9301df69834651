"""A user can change the store between any decision of an orchestrator and its commit.

Each test runs a scenario once for each of its commits, and interferes just before that commit. The
cluster must converge, and no component may report a fault.
"""

import itertools
from functools import partial

import pytest

from swarmd.api import tasks
from swarmd.errors import SwarmError
from swarmd.store import by
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import (
    ScheduledCluster,
    config,
    policy,
    service,
    version,
)


async def crash(cluster, web):
    await cluster.crash(web)


async def update(cluster, web):
    await cluster.update(web, version("v2"))


async def restart(cluster, web):
    await cluster.replace(cluster.running(web)[0])


async def failed_restart(cluster, web):
    known = cluster.desired_ids(web)
    cluster.behaviour = lambda task: State.RUNNING if task.id in known else State.FAILED
    await restart(cluster, web)
    await cluster.behave()


async def drain(cluster, web):
    await cluster.set_node("a", availability="DRAIN")


async def lose_node(cluster, web):
    await cluster.set_node("a", state="DOWN")


async def change_options(cluster, web):
    labels = {"swarmd.restart-max-delay": "9s"}
    if web.spec.HasField("replicated"):
        labels["swarmd.pin"] = "true"
    await cluster.change(web, lambda stored: stored.spec.annotations.labels.update(labels))


def remove_service(tx, web):
    tx.services.delete(web.id)


def delete_tasks(tx, web):
    for task in tx.tasks.find(by.service(web.id)):
        tx.tasks.delete(task.id)


def delete_newest_task(tx, web):
    for task in sorted(tx.tasks.find(by.service(web.id)), key=tasks.created)[-1:]:
        tx.tasks.delete(task.id)


def fail_oldest_task(tx, web):
    live = filter(tasks.is_assigned, tx.tasks.find(by.service(web.id)))
    for task in sorted(live, key=tasks.created)[:1]:
        failed = tx.tasks.copy(task.id)
        failed.status.state = State.FAILED
        tx.tasks.update(failed)


def release_v3(tx, web):
    stored = tx.services.copy(web.id)
    stored.previous_spec.CopyFrom(stored.spec)
    stored.previous_spec_version.CopyFrom(stored.spec_version)
    stored.spec.task.container.dir = "v3"
    stored.spec_version.index += 100
    stored.ClearField("update_status")
    tx.services.update(stored)


def interfere_before_commit(cluster, number, change, errors):
    """Apply a change before the given commit. The returned list shows whether that happened."""
    batch, counter, applied = cluster.store.batch, itertools.count(), []

    async def batch_after_change(changes):
        if changes and next(counter) == number:
            applied.append(await cluster.store.update(change))
        results = await batch(changes)
        errors.extend(result for result in results if isinstance(result, SwarmError))
        return results

    cluster.store.batch = batch_after_change
    return applied


async def each_race(web, scenario, interference):
    """Yield the settled cluster after each possible interference."""
    for number in itertools.count():
        async with ScheduledCluster() as cluster:
            await cluster.add_nodes("a")
            await cluster.create(web)
            await cluster.start_leader()
            await cluster.add_nodes("b")
            change, errors = partial(interference, web=web), []
            applied = interfere_before_commit(cluster, number, change, errors)
            await scenario(cluster, web)
            await cluster.advance(3)
            # The scheduler learns of a deleted task from a failed change.
            assert interference in (delete_tasks, delete_newest_task) or [] == errors
            if not applied:
                assert number, "the scenario made no commit"
                return
            yield cluster


def web_service(replicas):
    update = config(failure_action="CONTINUE")
    labels = {"swarmd.node-loss.delay": "1s"}
    return service(replicas=replicas, update=update, restart=policy(delay=1), labels=labels)


pytestmark = [
    pytest.mark.parametrize("replicas", [1, None], ids=["replicated", "global"]),
    pytest.mark.parametrize(
        "scenario",
        [crash, update, restart, failed_restart, drain, lose_node, change_options],
    ),
]


async def test_removed_service_leaves_no_task(replicas, scenario):
    web = web_service(replicas)
    async for cluster in each_race(web, scenario, remove_service):
        assert {State.REMOVE} == {task.desired_state for task in cluster.tasks(web)}


@pytest.mark.parametrize(
    "interference", [delete_tasks, delete_newest_task, fail_oldest_task, release_v3]
)
async def test_each_replica_ends_with_one_task_of_the_current_version(
    replicas, scenario, interference
):
    web = web_service(replicas)
    async for cluster in each_race(web, scenario, interference):
        available = {"b"} if scenario in (drain, lose_node) else {"a", "b"}
        desired = [task for task in cluster.desired(web) if replicas or task.node_id in available]
        expected = (State.RUNNING, cluster.get(web).spec.task.container.dir)
        assert [expected] * (replicas or len(available)) == [
            (task.status.state, task.spec.container.dir) for task in desired
        ]
        assert available >= {task.node_id for task in desired}
