"""Restarts that coincide with an update, a drain or an open circuit breaker."""

import pytest

from swarmd import api
from swarmd.api import services
from swarmd.rules.lifecycle import breakers
from tests.unit.manager.control_plane import Condition, ControlPlane, State, next_release, service


@pytest.fixture
async def plane():
    async with ControlPlane() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


def releases(plane, built):
    return [task.spec.container.dir for task in plane.running(built)]


async def set_availability(plane, name, value):
    await plane.change(plane.node(name), lambda node: setattr(node.spec, "availability", value))


async def test_breaker_does_not_probe_an_unschedulable_task(plane):
    await plane.connect("b")
    plane.behaviour = lambda task: State.FAILED
    db = await plane.deploy(service(replicas=2, placement={"max_replicas": 1}))
    await plane.wait(5)
    assert breakers.is_open(plane.store.view().breakers.get(db.id))
    await set_availability(plane, "b", "DRAIN")
    await plane.wait(300)
    plane.behaviour = lambda task: State.RUNNING
    await plane.wait(320)
    assert plane.nodes_of(db) == ["a"]


async def test_restart_waits_for_every_stopping_task_of_the_slot(plane):
    db = service()
    db.spec.update.order = api.UpdateConfig.UpdateOrder.START_FIRST
    await plane.deploy(db)
    plane.ignores_stop.add(plane.running(db)[0].id)
    await plane.update(db, next_release)
    await plane.wait(10)
    await plane.report(plane.desired(db)[0], State.FAILED)
    assert releases(plane, db) == ["/srv/v1"]
    plane.ignores_stop.clear()
    await plane.settle()
    assert releases(plane, db) == ["/srv/v2"]


async def test_update_is_retried_if_the_new_task_is_drained_before_it_runs(plane):
    db = service(restart={"condition": Condition.NONE})
    db.spec.task.container.image = "redis"
    db.spec.update.order = api.UpdateConfig.UpdateOrder.START_FIRST
    await plane.deploy(db)
    await plane.connect("b")
    plane.behaviour = lambda task: State.STARTING if task.node_id == "b" else State.RUNNING
    await plane.update(db, next_release)
    assert [task.node_id for task in plane.desired(db)] == ["a", "b"]
    await set_availability(plane, "b", "DRAIN")
    await plane.wait(10)
    assert releases(plane, db) == ["/srv/v2"]


@pytest.mark.parametrize("replicas", [1, 2, None])
@pytest.mark.parametrize("events", [("crash", "reboot"), ("reboot", "crash")])
async def test_host_process_keeps_its_version_while_an_update_is_paused(plane, replicas, events):
    db = await plane.deploy(service(replicas=replicas))
    plane.missing.add(("a", "/srv/v2"))
    await plane.update(db, next_release)
    await plane.wait(10)
    assert services.update_paused(plane.get(db))
    for event in events:
        if event == "crash":
            await plane.crash(db)
        else:
            await plane.shut_down("a")
            await plane.connect("a")
        assert releases(plane, db) == ["/srv/v1"] * (replicas or 1)
    plane.missing.clear()
    await plane.update(db, next_release)
    await plane.wait(15)
    assert releases(plane, db) == ["/srv/v2"] * (replicas or 1)
