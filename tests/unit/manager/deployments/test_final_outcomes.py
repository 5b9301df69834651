"""A failed deployment stays failed, and a rollback after it undoes no release that works."""

import pytest

from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment, RejectDeploymentRequest
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.common.history.releases import client, version_of
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import AFTER_MIGRATION, member, migration, release
from workers.manager.deployments import halting


def job(name, version, options=None):
    result = migration(version)
    result.annotations.name = name
    result.annotations.labels.update(AFTER_MIGRATION | (options or {}))
    return result


def shop(version):
    """Return a release with each kind of service that can wait for a migration."""
    return [
        *release(version),
        member("box", version, AFTER_MIGRATION, image="nginx"),
        member("agent", version, AFTER_MIGRATION, replicas=None),
        member(f"new{version}", version, AFTER_MIGRATION),
        job("seed", version),
        job("report", version, {labels.CRON: "* * * * *"}),
    ]


def started(plane, version):
    return {name for name, number in plane.started if number == version}


@pytest.mark.parametrize("cause", ["timeout", "cancel", "leader change", "small transactions"])
@pytest.mark.parametrize("recovery", ["deploy", "rollback"])
async def test_release_does_not_start_when_its_migration_ends_late(
    plane, monkeypatch, cause, recovery
):
    if cause == "small transactions":
        monkeypatch.setattr(halting, "_MAX_BATCH_BYTES", 1)
    await plane.run(*shop(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*shop(2), timeout_seconds=6)
    if cause == "cancel":
        await plane.cancel(deployment)
    elif cause == "leader change":
        await plane.start_leader()
        await plane.connect("a")
    assert (await plane.finish(deployment)).state in (Deployment.FAILED, Deployment.CANCELLED)
    outcome = (await plane.outcomes())[2]
    plane.slow.clear()
    plane.started.clear()
    await plane.report(plane.running(plane.service("migrate"))[0], State.COMPLETE)
    await plane.connect("b")
    for name in ("web", "box"):
        await plane.crash(plane.service(name))
    await plane.wait(70)
    assert started(plane, 2) <= {"migrate"}
    assert {"web", "box", "agent", "report"} <= started(plane, 1)

    version = 2 if recovery == "deploy" else 1
    ended = await (plane.run(*shop(2)) if version == 2 else plane.run(action=Deployment.ROLLBACK))
    assert Deployment.SUCCEEDED == ended.state
    for spec in shop(version):
        stored = plane.service(spec.annotations.name).spec
        assert (version, False) == (version_of(stored.task), stopping.is_stopped(stored))
    assert [version] * 2 == plane.versions()
    assert outcome == (await plane.outcomes())[2] != "succeeded"


@pytest.mark.parametrize("order", ["STOP_FIRST", "START_FIRST"])
@pytest.mark.parametrize("image", ["host", "nginx"])
async def test_release_does_not_start_when_its_node_returns(plane, order, image):
    def db(version):
        return member("db", version, {"swarmd.pin": "true"}, image=image, update={"order": order})

    await plane.run(db(1))
    await plane.disconnect("a")
    assert Deployment.FAILED == (await plane.run(db(2), timeout_seconds=20)).state
    await plane.connect("a")
    await plane.wait(30)
    assert ([1], set()) == (plane.versions("db"), started(plane, 2))


async def test_replacement_that_becomes_healthy_late_does_not_take_over(plane):
    await plane.run(member("web", 1))
    plane.behaviour = lambda task: State.STARTING
    await plane.run(member("web", 2, update={"order": "START_FIRST"}), timeout_seconds=6)
    plane.behaviour = lambda task: State.RUNNING
    await plane.wait(20)
    assert [1] == plane.versions()


async def test_update_that_has_reached_every_replica_can_still_roll_itself_back(plane):
    await plane.run(member("web", 1))
    spec = member("web", 2, update={"failure_action": "ROLLBACK", "monitor": {"seconds": 60}})
    deployment = await plane.run(spec, timeout_seconds=6)
    assert "has already started the new spec" in deployment.warnings[0]
    await plane.crash(plane.service())
    await plane.wait(20)
    assert services.rollback_ended(plane.service())


async def test_restart_leaves_out_the_replica_that_crashes_with_the_failed_release(plane):

    await plane.run(member("web", 1, replicas=2))
    plane.broken.add(("web", 2))
    await plane.run(member("web", 2, replicas=2))
    plane.broken.clear()
    await plane.wait(20)
    assert [1, 2] == sorted(plane.versions())
    operation = await plane.begin_operation(Deployment.RESTART, service_ids=[plane.service().id])
    (restarted,) = operation.members
    assert 1 == version_of(plane.store.view().tasks.get(restarted.replica.id).spec)


async def reject(plane):
    await plane.deployments.RejectDeployment(RejectDeploymentRequest(name="shop"), client())


@pytest.mark.parametrize("failure", ["manager", "client", "lock", "rolled back"])
async def test_rollback_after_a_failure_keeps_the_working_release(plane, failure):
    await plane.run(*release(1))
    second = await plane.begin(*release(2))
    if failure == "lock":
        await reject(plane)
    await plane.finish(second)
    if failure == "manager":
        with pytest.raises(InvalidArgumentError):
            await plane.run(member("web", 3, {labels.DEPENDS_ON: "missing"}))
    elif failure == "client":
        await reject(plane)
    elif failure == "rolled back":
        plane.broken.add(("web", 3))
        await plane.run(*release(3), rollback_on_failure=True)
    for _ in range(2):
        await plane.assert_nothing_to_undo("`swarmd rollback --to 1 shop`")
    assert "--to 1 web" in (await plane.history()).rollback.refusal
    assert [2, 2] == plane.versions()
    await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert [1, 1] == plane.versions()


async def test_rejection_does_not_protect_a_failed_release(plane):
    await plane.run(*release(1))
    plane.broken.add(("web", 2))
    await plane.run(*release(2))
    await reject(plane)
    await plane.run(action=Deployment.ROLLBACK)
    assert [1, 1] == plane.versions()


async def test_later_deployment_ends_the_effect_of_a_rejection(plane):
    await plane.run(*release(1))
    await plane.run(*release(2))
    await reject(plane)
    await plane.run(*release(2))
    await plane.run(action=Deployment.ROLLBACK)
    assert [1, 1] == plane.versions()


async def test_cancellation_holds_a_task_that_has_waited_since_an_equal_spec(plane):
    def web(version):
        return member("web", version, {labels.DEPENDS_ON: "db=healthy"})

    usual, plane.behaviour = plane.behaviour, lambda _: State.STARTING
    first = await plane.begin(member("db", 1), web(1))
    await plane.apply(web(2), client("bob"))
    assert Deployment.FAILED == (await plane.finish(first)).state
    await plane.cancel(await plane.begin(member("db", 1), web(1)))
    plane.behaviour = usual
    await plane.wait(10)
    assert {("db", 1)} == plane.started
