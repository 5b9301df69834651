"""Host processes stay on their node, pins hold, and nodes without the files are skipped."""

import pytest

from swarmd import api
from swarmd.api import services, tasks
from swarmd.rules.lifecycle import task_restarts
from swarmd.rules.scheduling import mobility, node_problems
from tests.unit.manager.control_plane import (
    ControlPlane,
    State,
    job,
    next_release,
    service,
)
from workers.manager.scheduler import explain_api


@pytest.fixture
async def plane():
    async with ControlPlane() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


PIN = {"swarmd.pin": "true"}
Availability = api.NodeSpec.Availability


def scale(replicas):
    return lambda spec: setattr(spec.replicated, "replicas", replicas)


async def deploy_on_busy_node(plane, svc):
    """Run the service on node a, then add the empty node b, which the spread rule prefers."""
    await plane.deploy(service("other", replicas=3, placement={"constraints": ["node.id==a"]}))
    await plane.deploy(svc)
    await plane.connect("b")
    return svc


async def drain(plane, name):
    await plane.change(
        plane.node(name), lambda node: setattr(node.spec, "availability", Availability.DRAIN)
    )


async def test_host_process_restarts_at_once_on_its_node_after_every_crash(plane):
    db = await deploy_on_busy_node(plane, service())
    for _ in range(8):
        await plane.wait(10)
        await plane.crash(db)
        assert plane.nodes_of(db) == ["a"]


async def test_container_is_scheduled_again(plane):
    db = service()
    db.spec.task.container.image = "redis"
    await deploy_on_busy_node(plane, db)
    await plane.crash(db)
    await plane.wait(10)
    assert plane.nodes_of(db) == ["b"]


@pytest.mark.parametrize(
    "limit",
    [
        {},
        {"placement": {"max_replicas": 1}},
        {"resources": {"reservations": {"memory_bytes": 7 << 30}}},
    ],
)
async def test_update_stays_on_the_node_without_overlap(plane, limit):
    db = await deploy_on_busy_node(plane, service(**limit))
    await plane.update(db, next_release)
    assert [(task.node_id, task.spec.container.dir) for task in plane.running(db)] == [
        ("a", "/srv/v2")
    ]
    assert plane.max_running[db.id, 1, ""] == 1


async def test_replacement_waits_for_its_node_after_a_leader_change(plane):
    db = await deploy_on_busy_node(plane, service())
    await plane.start_leader()
    await plane.connect("b")
    await plane.crash(db)
    assert plane.desired(db)[0].status.err == "waiting for a to reconnect"
    await plane.connect("a")
    assert plane.nodes_of(db) == ["a"]


async def test_unpinned_process_leaves_a_node_that_is_down(plane):
    db = await deploy_on_busy_node(plane, service())
    await plane.disconnect("a")
    await plane.wait(15)
    assert plane.nodes_of(db) == ["b"]


@pytest.mark.parametrize(
    "fields",
    [{"labels": PIN}, {"placement": {"constraints": ["node.hostname == a"]}}, {"replicas": None}],
)
async def test_task_that_cannot_move_survives_a_partition(plane, fields):
    db = await plane.deploy(service(**fields))
    (before,) = plane.running(db)
    await plane.disconnect("a")
    assert tasks.is_unreachable(plane.get(before))
    await plane.connect("a")
    assert [(task.id, task.status.err) for task in plane.desired(db)] == [(before.id, "")]


@pytest.mark.parametrize("outage", [ControlPlane.disconnect, ControlPlane.shut_down, drain])
async def test_pinned_replica_waits_until_it_is_released(plane, outage):
    db = await deploy_on_busy_node(plane, service(labels=PIN))
    await outage(plane, "a")
    await plane.wait(15)
    (task,) = plane.desired(db)
    assert task.status.err.startswith("pinned to a (d")
    assert task.status.err.endswith("swarmctl service update --no-pin db")
    view = explain_api.Snapshot.capture(plane.store.view())
    assert (
        explain_api.explain_service(view, plane.tasks(db), 10).waiting[0].reason == task.status.err
    )
    await plane.update(db, lambda spec: spec.annotations.labels.clear())
    assert plane.nodes_of(db) == ["b"]
    assert not plane.store.view().pins.find()


async def test_hostname_constraint_follows_a_reinstalled_host(plane):
    db = await plane.deploy(service(placement={"constraints": ["node.hostname==a"]}))
    await plane.disconnect("a")
    await plane.wait(15)
    await plane.connect("b")
    await plane.change(plane.node("b"), lambda node: setattr(node.description, "hostname", "a"))
    assert plane.nodes_of(db) == ["b"]


@pytest.mark.parametrize("image", ["host", "redis"])
async def test_pins_outlive_tasks_leaders_and_updates(plane, image):
    db = service(labels=PIN, replicas=2)
    db.spec.task.container.image = image
    await deploy_on_busy_node(plane, db)
    await plane.update(db, scale(3))
    await plane.update(db, scale(2))
    assert plane.nodes_of(db) == ["a", "a"]
    await plane.update(db, scale(0))
    await plane.wait(5)
    assert not plane.tasks(db)
    await plane.start_leader()
    await plane.connect("a", "b", "c")
    await plane.update(db, next_release)
    await plane.update(db, scale(3))
    assert plane.nodes_of(db) == ["a", "a", "b"]
    await plane.delete(db)
    assert not plane.store.view().pins.find()


async def test_pinning_a_running_service_keeps_its_task(plane):
    db = await deploy_on_busy_node(plane, service())
    await plane.update(db, lambda spec: spec.annotations.labels.update(PIN))
    (task,) = plane.tasks(db)
    assert mobility.cannot_move(task)
    assert [pin.node_id for pin in plane.store.view().pins.find()] == ["a"]


@pytest.mark.parametrize(
    "build", [service, job, lambda: service(labels=PIN, restart={"delay": {"seconds": 60}})]
)
async def test_nodes_without_the_directory_are_skipped_at_once(plane, build):
    await plane.connect(*"bcdefgh")
    plane.missing = {(name, "/srv/v1") for name in "abcdefg"}
    svc = await plane.deploy(build())
    assert plane.nodes_of(svc) == ["h"]
    assert task_restarts.attempts_used(plane.running(svc)[0]) == 0


async def test_directory_missing_everywhere_backs_off(plane):
    await plane.connect("b")
    plane.missing = {("a", "/srv/v1"), ("b", "/srv/v1")}
    db = await plane.deploy(service())
    assert [task.desired_state for task in plane.desired(db)] == [State.READY]


async def test_skipped_node_does_not_fail_an_update(plane):
    db = await deploy_on_busy_node(plane, service())
    plane.missing = {("a", "/srv/v2")}
    await plane.update(db, next_release)
    await plane.wait(10)
    assert plane.nodes_of(db) == ["b"]
    assert services.update_completed(plane.get(db))
    assert plane.max_running[db.id, 1, ""] == 1


@pytest.mark.parametrize("action", api.UpdateConfig.FailureAction.values())
@pytest.mark.parametrize("fields", [{}, {"labels": PIN}, {"replicas": None}])
async def test_old_task_keeps_running_if_its_replacement_is_rejected(plane, action, fields):
    db = service(**fields)
    db.spec.update.failure_action = action
    await deploy_on_busy_node(plane, db)
    before = plane.running(db)
    plane.missing = {("a", "/srv/v2"), ("b", "/srv/v2")}
    await plane.update(db, next_release)
    await plane.wait(30)
    assert plane.running(db) == before
    assert not services.update_in_progress(plane.get(db))


async def test_node_before_the_previous_version_gets_no_task_and_is_a_problem(plane):
    def downgrade(node):
        plugins = node.description.engine.plugins
        plugins.remove(api.PluginDescription(type="Store", name="task.build"))

    await plane.change(plane.node("a"), downgrade)
    db = await plane.deploy(service())
    assert "1 node not available for new tasks" in plane.desired(db)[0].status.err
    assert node_problems.is_degraded(plane.node("a"))
    assert "older than 0.8.0" in node_problems.summaries(plane.node("a"))[0]
