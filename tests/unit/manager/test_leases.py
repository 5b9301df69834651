"""When the leader grants, refuses and revokes a lease."""

import pytest

from swarmd.api import times
from swarmd.api.protos.node_loss_pb2 import Lease, RenewLeasesRequest
from swarmd.errors import NotLeaderError, UnavailableError
from swarmd.store.backend import AlwaysHeld
from tests.support.objects import builders
from tests.unit.manager.control_plane import ControlPlane, State, service

LABELS = {"swarmd.node-loss": "at-most-one", "swarmd.node-loss.lease": "10s"}
EXPIRES_AFTER = (10 + 2) * 1.02  # the time to kill the task, and clock drift
NOT_HERE = "the task should not run on this node"


@pytest.fixture
async def plane():
    async with ControlPlane() as plane:
        await plane.start_leader()
        await plane.connect("a")
        yield plane


async def renew(plane, *requested, node="a", released=()):
    """Return the refusals by task ID. All other requests must have been granted."""
    agent, task_ids = plane.agents[node], [task.id for task in requested]
    request = RenewLeasesRequest(
        session_id=agent.session_id,
        task_ids=task_ids,
        released_task_ids=[task.id for task in released],
    )
    response = await plane.dispatcher.node_loss.RenewLeases(request, agent.context)
    assert sorted(task_ids) == sorted([*response.granted_task_ids, *response.refusals])
    await plane.settle()
    return dict(response.refusals)


async def hold_lease(plane, **fields):
    (task,) = plane.running(await plane.deploy(service(labels=LABELS, **fields)))
    assert {} == await renew(plane, task)
    return task


def holders(plane):
    return [lease.task_id for lease in plane.store.view().leases.find()]


async def test_lease_expires_after_the_last_renewal_and_its_task_is_failed(plane):
    task = await hold_lease(plane)
    await plane.wait(5)
    await renew(plane, task)
    await plane.wait(10)
    await plane.advance(EXPIRES_AFTER - 10.1)
    assert [task.id] == holders(plane)
    await plane.advance(0.2)
    status = plane.get(task).status
    assert ([], State.FAILED) == (holders(plane), status.state)
    assert plane.clock.now() == pytest.approx(times.seconds(status.applied_at), abs=0.2)


async def test_expiry_keeps_the_status_of_a_task_that_has_exited(plane):
    task = await hold_lease(plane)
    await plane.report(task, State.COMPLETE)
    await plane.wait(15)
    assert ([], State.COMPLETE) == (holders(plane), plane.get(task).status.state)


async def test_lease_that_was_stored_without_a_response_expires(plane):
    await plane.create(Lease(id="db.1", task_id="gone", node_id="a", seconds=10))
    await plane.wait(15)
    assert [] == holders(plane)


async def test_expired_lease_is_not_renewed_while_its_deletion_is_retried(plane, monkeypatch):
    async def fail(*arguments):
        raise UnavailableError("no quorum")

    task = await hold_lease(plane)
    await plane.wait(10)
    with monkeypatch.context() as patch:
        patch.setattr(plane.store._backend, "commit", fail)
        await plane.advance(2.5)
        assert {task.id: "the task's lease has expired"} == await renew(plane, task)
    await plane.advance(1.1)
    assert [] == holders(plane)


async def test_manager_that_lost_the_leadership_renews_nothing(plane, monkeypatch):
    task = await hold_lease(plane)
    monkeypatch.setattr(AlwaysHeld, "held", False)
    with pytest.raises(NotLeaderError):
        await renew(plane, task)


async def test_holder_keeps_its_lease_while_it_stops(plane):
    task = await hold_lease(plane)
    plane.ignores_stop.add(task.id)
    await plane.change(task, lambda stored: setattr(stored, "desired_state", State.SHUTDOWN))
    assert {} == await renew(plane, task)


async def test_released_lease_does_not_expire_for_the_next_holder(plane):
    old = await hold_lease(plane)
    await plane.wait(10)
    await plane.report(old, State.FAILED)
    (new,) = plane.running(builders.service(id=old.service_id))
    refusal = f"waiting for task {old.id[:12]} on a to stop or its lease to expire"
    assert {new.id: refusal} == await renew(plane, new)
    assert {} == await renew(plane, new, released=[old])
    await plane.wait(10)
    assert ([new.id], {old.id: NOT_HERE}) == (holders(plane), await renew(plane, old))


@pytest.mark.parametrize(("node_id", "name"), [("b", "host-b"), ("removed", "removed")])
async def test_refusal_names_the_host_of_the_holder(plane, node_id, name):
    await plane.create(builders.node("host-b", id="b", availability="PAUSE"))
    await plane.create(Lease(id="db.1", task_id="x" * 25, node_id=node_id, seconds=10))
    (task,) = plane.running(await plane.deploy(service(labels=LABELS)))
    assert f"task {'x' * 12} on {name} to stop" in (await renew(plane, task))[task.id]


@pytest.mark.parametrize(
    "fields",
    [
        {"desired_state": State.READY},
        {"desired_state": State.SHUTDOWN},
        {"node_id": "b"},
        {"status": {"state": State.FAILED}},
        {"service_annotations": {}},
        {"service_id": "removed"},
        None,
    ],
    ids=str,
)
async def test_task_that_should_not_start_here_gets_no_lease(plane, fields):
    db = await plane.deploy(service(labels=LABELS))
    task = builders.task(db, **{"state": State.RUNNING, "node_id": "a", "slot": 2} | (fields or {}))
    request = RenewLeasesRequest(session_id=plane.agents["a"].session_id, task_ids=[task.id])
    if fields:
        await plane.create(task)
    response = await plane.dispatcher.node_loss.RenewLeases(request, plane.agents["a"].context)
    assert {task.id: NOT_HERE} == response.refusals


@pytest.mark.parametrize("replicas", [2, None])
async def test_other_replicas_and_services_do_not_block_a_lease(plane, replicas):
    await plane.connect("b")
    await plane.deploy(service("other", replicas=None))
    db = await plane.deploy(service(labels=LABELS, replicas=replicas))
    for task in plane.running(db):
        assert {} == await renew(plane, task, node=task.node_id)


@pytest.mark.parametrize(
    ("replicas", "node_id", "waits"), [(1, "b", True), (None, "b", False), (None, "a", True)]
)
async def test_lease_waits_for_a_task_of_the_replica_that_has_none(plane, replicas, node_id, waits):
    await plane.connect("b")
    db = await plane.deploy(service(labels=LABELS, replicas=replicas))
    task = plane.running(db)[0]
    old = builders.task(db, state=State.RUNNING, desired_state=State.SHUTDOWN, slot=task.slot)
    old.node_id = node_id
    old.ClearField("service_annotations")
    plane.ignores_stop.add(old.id)
    await plane.create(old)
    assert waits == bool(await renew(plane, task, node=task.node_id))
