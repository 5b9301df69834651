"""Degraded nodes keep their tasks, and get new ones only as a last resort."""

import pytest

from swarmd import api
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind
from tests.unit.manager.control_plane import ControlPlane, service
from workers.manager.features.maintenance.rebalance import plan_moves
from workers.manager.scheduler.explain_api import Snapshot, explain_task

FAILURES = (ProblemKind.STORAGE, ProblemKind.PROCESSES)


@pytest.fixture
async def plane():
    async with ControlPlane() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


async def report(plane: ControlPlane, name: str, *kinds: ProblemKind) -> None:
    def change(node: api.Node) -> None:
        plugins = node.description.engine.plugins
        others = [plugin for plugin in plugins if plugin.type != node_problems.PLUGIN]
        node.description.engine.CopyFrom(api.EngineDescription(plugins=others))
        node_problems.describe(node.description, dict.fromkeys(kinds, "the cause"))

    await plane.change(plane.node(name), change)


def container_service() -> api.Service:
    result = service("boxed")
    result.spec.task.container.image = "redis"
    return result


@pytest.mark.parametrize("kind", FAILURES)
async def test_task_stays_until_it_crashes_and_then_moves_to_a_healthy_node(plane, kind):
    db = service()
    await plane.deploy(db)
    await plane.connect("b")
    await report(plane, "a", kind)
    await plane.wait(60)
    assert plane.nodes_of(db) == ["a"]
    await plane.crash(db)
    assert plane.nodes_of(db) == ["b"]


@pytest.mark.parametrize("kind", FAILURES)
@pytest.mark.parametrize("tie", ["alone", "all degraded", "constraint", "pin"])
async def test_crashed_task_returns_to_a_degraded_node_if_there_is_no_other(plane, kind, tie):
    db = service(placement={"constraints": ["node.id!=b"] if tie == "constraint" else []})
    if tie == "pin":
        db.spec.annotations.labels["swarmd.pin"] = "true"
    await plane.deploy(db)
    if tie != "alone":
        await plane.connect("b")
    if tie == "all degraded":
        await report(plane, "b", kind)
    await report(plane, "a", kind)
    await plane.wait(10)
    await plane.crash(db)
    assert plane.nodes_of(db) == ["a"]


async def test_degraded_node_gets_only_the_tasks_that_do_not_fit_elsewhere(plane):
    await plane.connect("b")
    await report(plane, "a", ProblemKind.STORAGE)
    db = service(replicas=4, placement={"max_replicas": 3})
    await plane.deploy(db)
    assert sorted(plane.nodes_of(db)) == ["a", "b", "b", "b"]
    node_set = Snapshot.capture(plane.store.view()).build_node_set()
    assert list(plan_moves(node_set, db, plane.running(db))) == []


@pytest.mark.parametrize(
    "kind", [ProblemKind.CONTAINERS, ProblemKind.DISK_SPACE, ProblemKind.STATE]
)
async def test_other_problems_do_not_affect_host_processes(plane, kind):
    await plane.connect("b")
    await report(plane, "a", kind)
    db = service(replicas=2)
    await plane.deploy(db)
    assert sorted(plane.nodes_of(db)) == ["a", "b"]


async def test_container_waits_for_docker_engine(plane):
    await report(plane, "a", ProblemKind.CONTAINERS)
    boxed = container_service()
    await plane.deploy(boxed)
    (task,) = plane.store.view().tasks.find()
    assert task.status.err == "no suitable node (Docker Engine is unreachable on 1 node)"
    (verdict,) = explain_task(Snapshot.capture(plane.store.view()), task, 1).nodes
    assert [result.detail for result in verdict.filters if not result.passes] == ["the cause"]
    await report(plane, "a")
    await plane.wait(1)
    assert plane.nodes_of(boxed) == ["a"]
