"""A drain moves what it can, and then stops the other tasks in reverse dependency order."""

import pytest

from swarmd.api import tasks
from swarmd.api.protos.maintenance_pb2 import PlanRequest
from tests.unit.manager.control_plane import Condition, State, job, service
from tests.unit.manager.features.maintenance.cluster import START_FIRST, STOP_FIRST, web

SPREAD = {"max_replicas": 9}  # otherwise, a host process stays with its dependencies
PIN = {"swarmd.pin": "true"}


def needs(name):
    return {"swarmd.depends-on": name}


def database(kind):
    if kind == "pinned":
        return service(labels=PIN)
    if kind == "never restarted":
        return service(restart={"condition": Condition.NONE})
    if kind == "no room":
        return service(replicas=4, placement={"max_replicas": 2})
    built = service(placement={"constraints": ["node.id==a"]})
    if kind == "global":
        getattr(built.spec, "global").SetInParent()
    return built


async def drain(plane, state):
    """Drain node a, while new tasks on node b end up in `state`."""
    await plane.connect("b")
    plane.behaviour = lambda task: state if task.node_id == "b" else State.RUNNING
    await plane.set_availability("a", "DRAIN")


def stop_order(plane):
    stopped = [task for task in plane.store.view().tasks.find() if task.node_id == "a"]
    assert all(map(tasks.is_terminal, stopped))
    return [task.service_annotations.name for task in sorted(stopped, key=tasks.since)]


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize("kind", ["pinned", "constrained", "never restarted", "no room", "global"])
async def test_database_runs_until_its_clients_have_moved(plane, kind, order):
    db = await plane.deploy(database(kind))
    client = await plane.deploy(web(order, labels=needs("db"), placement=SPREAD))
    before = plane.running(db)
    await drain(plane, State.STARTING)
    await plane.start_leader()
    await plane.connect("a", "b")
    await plane.wait(20)
    assert plane.serving(db).count("a") == len(before)
    plane.behaviour = lambda task: State.RUNNING
    await plane.wait(20)
    assert plane.serving(client) == ["b"]
    assert "a" not in plane.serving(db)


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize("state", [State.RUNNING, State.STARTING, State.FAILED])
async def test_pinned_tasks_stop_in_reverse_order_even_if_a_move_is_stuck(plane, state, order):
    short = {"swarmd.drain-timeout": "20s"}
    await plane.deploy(service(labels=PIN | short))
    await plane.deploy(service("proxy", labels=needs("db"), replicas=0))
    await plane.deploy(service("queue", labels=PIN | short | needs("proxy")))
    await plane.deploy(web(order, labels=short | needs("queue"), placement=SPREAD))
    await drain(plane, state)
    await plane.wait(60)
    assert stop_order(plane)[-2:] == ["queue", "db"]  # the reaper may have deleted web's task


async def test_clients_at_localhost_stop_before_their_database(plane):
    await plane.deploy(service(labels=PIN))
    client = await plane.deploy(web(labels=needs("db"), replicas=3))
    await drain(plane, State.RUNNING)
    await plane.wait(20)
    assert (stop_order(plane)[-1], plane.serving(client)) == ("db", [])


async def test_job_holds_its_database_until_the_timeout(plane):
    db = await plane.deploy(service(labels=PIN | {"swarmd.drain-timeout": "30s"}))
    dump = job("dump")
    dump.spec.annotations.labels.update(needs("db"))
    plane.behaviour = lambda task: State.RUNNING
    await plane.deploy(dump)
    await drain(plane, State.RUNNING)
    await plane.wait(20)
    assert plane.serving(db) == ["a"]
    await plane.wait(20)
    assert plane.serving(db) == []


async def test_each_finished_move_restarts_the_timeout(plane):
    db = await plane.deploy(service(labels=PIN | {"swarmd.drain-timeout": "30s"}))
    await plane.deploy(web(delay=20, replicas=4))
    await drain(plane, State.RUNNING)
    await plane.wait(50)
    assert plane.serving(db) == ["a"]
    await plane.wait(40)
    assert plane.serving(db) == []


@pytest.mark.parametrize(("labels", "expected"), [(PIN, ["proxy", "web"]), ({}, [])])
async def test_plan_names_direct_and_indirect_dependents(plane, labels, expected):
    await plane.deploy(service(labels=labels))
    await plane.connect("b")
    await plane.deploy(web(labels=needs("db"), placement=SPREAD))
    await plane.deploy(service("proxy", labels=needs("web")))
    await plane.deploy(service("idle", labels=needs("db"), replicas=0))
    await plane.deploy(service("unrelated"))
    plan = await plane.api.Plan(PlanRequest(drained_node_ids=["a"]), None)
    affected = {item.service_name: item.dependencies for item in plan.affected}
    assert affected == {name: ["db"] for name in expected}
