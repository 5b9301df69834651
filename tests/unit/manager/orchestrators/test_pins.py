"""The stored node of each replica of a service with `swarmd.pin`."""

import pytest

from swarmd import api
from tests.unit.manager.orchestrators.cluster import State
from tests.unit.manager.orchestrators.scheduled_cluster import service
from tests.unit.manager.scheduler.cluster import node

PIN = {"swarmd.pin": "true"}


def pins(cluster):
    return sorted((pin.id[-1], pin.node_id) for pin in cluster.store.view().pins.find())


def pinned_tasks(cluster, web):
    return ["swarmd.pin" in task.service_annotations.labels for task in cluster.tasks(web)]


async def add_older_manager(cluster):
    """Add two managers, of which the returned one cannot read pins."""
    fields = {"role": api.NodeRole.MANAGER, "availability": "PAUSE"}
    await cluster.add_nodes("leader", **fields)
    await cluster.create(old := node("old", **fields))
    return old


def pin(stored):
    stored.spec.annotations.labels.update(PIN)


def unpin(stored):
    stored.spec.annotations.labels.clear()


async def test_replica_is_pinned_when_it_starts(cluster):
    await cluster.add_nodes("b")
    await cluster.behave(b=State.PREPARING)
    await cluster.deploy(service(replicas=2, labels=PIN), service("other"))
    assert ["a"] == [node_id for _, node_id in pins(cluster)]
    await cluster.behave()
    assert {"a", "b"} == {node_id for _, node_id in pins(cluster)}


async def test_global_service_has_no_pins(cluster):
    await cluster.deploy(service(replicas=None, labels=PIN))
    assert [] == pins(cluster)


@pytest.mark.parametrize("has_leader", [True, False])
async def test_option_pins_the_latest_node_and_labels_only_current_tasks(cluster, has_leader):
    web = await cluster.deploy(service())
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="DRAIN")
    if not has_leader:
        await cluster.stop()
    await cluster.change(web, pin)
    if not has_leader:
        await cluster.start_leader()
    assert ([("1", "b")], [False, True]) == (pins(cluster), pinned_tasks(cluster, web))


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize("removed", ["option", "service"])
async def test_pins_are_deleted_with_the_option_or_the_service(cluster, has_leader, removed):
    await cluster.deploy(service("other", labels=PIN), web := service(labels=PIN))
    if not has_leader:
        await cluster.stop()
    await (cluster.change(web, unpin) if removed == "option" else cluster.delete(web))
    if not has_leader:
        await cluster.start_leader()
    assert 1 == len(pins(cluster))
    assert removed == "service" or [False] == pinned_tasks(cluster, web)


@pytest.mark.parametrize(("state", "node_id"), [(State.RUNNING, "b"), (State.FAILED, "a")])
async def test_pin_follows_a_live_task_that_an_older_manager_moved(cluster, state, node_id):
    def move(task):
        task.node_id, task.status.state = "b", state
        task.desired_state = State.RUNNING if state == State.RUNNING else State.SHUTDOWN

    web = await cluster.deploy(service(labels=PIN))
    await cluster.add_nodes("b")
    await cluster.stop()
    await cluster.change(cluster.running(web)[0], move)
    await cluster.start_leader()
    assert [("1", node_id)] == pins(cluster)


async def test_replica_stays_on_its_node_before_the_pin_is_stored(cluster):
    await add_older_manager(cluster)
    web = await cluster.deploy(service(image="nginx", labels=PIN))
    await cluster.add_nodes("b")
    await cluster.set_node("a", availability="DRAIN")
    (waiting,) = cluster.desired(web)
    assert waiting.status.err.startswith("pinned to a (drained); ")


async def test_replica_of_a_removed_node_explains_why_it_waits(cluster):
    web = await cluster.deploy(service(labels=PIN))
    await cluster.add_nodes("b")
    await cluster.delete(cluster.node("a"))
    (waiting,) = cluster.desired(web)
    assert waiting.status.err.startswith("pinned to a (removed); ")
