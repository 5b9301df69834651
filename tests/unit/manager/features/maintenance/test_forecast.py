"""Plans predict what the cluster does, without changing it."""

import pytest

from swarmd.api import services, tasks
from swarmd.api.protos.maintenance_pb2 import PlanRequest, TaskChange
from swarmd.errors import InvalidArgumentError, NotFoundError
from tests.unit.manager.control_plane import job, service
from tests.unit.manager.features.maintenance.cluster import web


async def plan(plane, **fields):
    version = plane.store.version
    response = await plane.api.Plan(PlanRequest(**fields), None)
    assert plane.store.version == version
    return response


def summarize(response):
    return [
        (change.service_name, TaskChange.Action.Name(change.action), change.to_node_id)
        for change in response.changes
    ]


@pytest.mark.parametrize("field", ["drained_node_ids", "lost_node_ids"])
async def test_plan_matches_what_happens(plane, field):
    pinned = await plane.deploy(service("db", labels={"swarmd.pin": "true"}))
    svc = await plane.deploy(web(replicas=2))
    await plane.connect("b", "c")
    await plane.deploy(service("limited", replicas=3, placement={"max_replicas": 1}))
    await plane.deploy(service("monitor", replicas=None))
    response = await plan(plane, **{field: ["a"]})
    assert sorted(summarize(response)) == [
        ("db", "UNAVAILABLE", ""),
        ("limited", "UNAVAILABLE", ""),
        ("monitor", "STOP", ""),
        ("web", "MOVE", "b"),
        ("web", "MOVE", "c"),
    ]
    assert response.changes[0].reason.startswith("pinned to a")
    assert "max replicas" in response.changes[1].reason
    if field == "lost_node_ids":
        await plane.disconnect("a")
    else:
        await plane.set_availability("a", "DRAIN")
    await plane.wait(15)
    assert sorted(plane.nodes_of(svc)) == ["b", "c"]
    assert plane.desired(pinned)[0].status.err.startswith("pinned to a")


async def test_scaling_up_and_down(plane):
    svc = await plane.deploy(web(placement={"max_replicas": 2}))
    up = await plan(plane, replicas={svc.id: 3})
    assert sorted(summarize(up)) == [("web", "START", "a"), ("web", "UNAVAILABLE", "")]
    assert summarize(await plan(plane, replicas={svc.id: 0})) == [("web", "STOP", "")]


async def test_losing_half_of_the_managers_loses_the_quorum(plane):
    await plane.connect("b", "c")
    for name in "abc":
        await plane.change(plane.node(name), lambda node: setattr(node, "role", "MANAGER"))
    assert not (await plan(plane, lost_node_ids=["a"], drained_node_ids=["b"])).loses_quorum
    assert (await plan(plane, lost_node_ids=["a", "b"])).loses_quorum


async def test_invalid_requests_are_rejected(plane):
    svc, everywhere = await plane.deploy(web()), await plane.deploy(service(replicas=None))
    with pytest.raises(NotFoundError):
        await plan(plane, lost_node_ids=["missing"])
    with pytest.raises(InvalidArgumentError, match="not a replicated service"):
        await plan(plane, replicas={everywhere.id: 2})
    with pytest.raises(InvalidArgumentError, match="the limit is"):
        await plan(plane, replicas={svc.id: services.MAX_TASKS + 1})


@pytest.mark.parametrize(
    ("field", "labels", "action", "reason"),
    [
        ("drained_node_ids", {}, "STOP", "it runs until it completes"),
        ("lost_node_ids", {"swarmd.node-loss": "never"}, "UNAVAILABLE", "kept on a (down)"),
        ("lost_node_ids", {"swarmd.node-loss": "replace"}, "MOVE", ""),
        ("lost_node_ids", {}, "UNAVAILABLE", ""),
    ],
)
async def test_plan_matches_what_happens_to_a_job(plane, field, labels, action, reason):
    batch = job()
    batch.spec.task.ClearField("restart")
    batch.spec.annotations.labels.update(labels)
    await plane.deploy(batch)
    await plane.connect("b")
    (change,) = (await plan(plane, **{field: ["a"]})).changes
    assert (action, reason) == (TaskChange.Action.Name(change.action), change.reason[: len(reason)])
    await (
        plane.disconnect("a") if field == "lost_node_ids" else plane.set_availability("a", "DRAIN")
    )
    await plane.wait(30)
    live = [task for task in plane.store.view().tasks.find() if tasks.is_wanted_job(task)]
    is_interrupted = field == "lost_node_ids" and not labels
    assert ([] if is_interrupted else [change.to_node_id or "a"]) == [task.node_id for task in live]
