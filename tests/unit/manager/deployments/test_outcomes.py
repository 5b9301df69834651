"""How deployments end, and what they lock."""

from unittest import mock

import pytest

from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.common.history.releases import client, version_of
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration, release, with_secret
from workers.manager.common.history import recording
from workers.manager.deployments import locks


async def test_deployment_succeeds_only_after_its_dependents_are_updated(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.finish(await plane.begin(*release(2)), 30)
    assert (Deployment.RUNNING, [1, 1]) == (deployment.state, plane.versions())
    assert {1: "succeeded", 2: "running"} == await plane.outcomes()
    plane.slow.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert [2, 2] == plane.versions()
    assert {1: "succeeded", 2: "succeeded"} == await plane.outcomes()


async def test_deployment_ends_with_its_monitor_period(plane):
    deployment = await plane.begin(member("web", 1, update={"monitor": {"nanos": 250_000_000}}))
    states = []
    for seconds in (0.01, 0.01, 0.22, 0.04):
        await plane.advance(seconds)
        states.append(plane.get(deployment).state)
    assert [*[Deployment.RUNNING] * 3, Deployment.SUCCEEDED] == states


async def test_unchanged_stack_succeeds_without_a_monitor_period(plane):
    specs = (*release(1), member("agent", 1, replicas=None))
    await plane.run(*specs)
    assert Deployment.SUCCEEDED == plane.get(await plane.begin(*specs)).state


@pytest.mark.parametrize("rollback_on_failure", [False, True])
async def test_failed_migration_ends_a_first_deployment(plane, rollback_on_failure):
    plane.broken.add(("migrate", 1))
    deployment = await plane.run(*release(1), rollback_on_failure=rollback_on_failure)
    assert (Deployment.FAILED, 0) == (deployment.state, deployment.checkpoint.revision)
    assert deployment.cause.startswith("migrate: service failed: migrate.a")
    assert [] == plane.versions()


async def test_deployment_is_rolled_back_if_its_migration_loses_its_node(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    job, web = release(2)
    job.annotations.labels["swarmd.node-loss"] = "replace"
    deployment = await plane.begin(job, web, rollback_on_failure=True)
    await plane.wait(5)
    await plane.connect("b")
    await plane.disconnect("a")
    deployment = await plane.finish(deployment)
    assert Deployment.ROLLED_BACK == deployment.state
    assert "its run was interrupted" in deployment.cause


@pytest.mark.parametrize("name", ["migrate", "web"])
async def test_same_specs_retry_a_failed_release(plane, name):
    await plane.run(*release(1))
    plane.broken.add((name, 2))
    assert Deployment.FAILED == (await plane.run(*release(2))).state
    plane.broken.clear()
    deployment = await plane.run(*release(2))
    assert (Deployment.SUCCEEDED, [2, 2]) == (deployment.state, plane.versions())
    assert [name] == [item.name for item in deployment.members if item.change == Deployment.RETRY]
    assert {1: "succeeded", 2: "failed", 3: "succeeded"} == await plane.outcomes()


async def test_failure_waits_for_the_services_that_can_finish(plane):
    await plane.run(*release(1), member("api", 1, replicas=3))
    plane.broken.add(("web", 2))
    assert Deployment.FAILED == (await plane.run(*release(2), member("api", 2, replicas=3))).state
    assert services.update_completed(plane.service("api"))


@pytest.mark.parametrize("phase", [Deployment.RUNNING, Deployment.ROLLING_BACK])
async def test_new_leader_continues_a_deployment(plane, phase):
    job, web = release(1)
    job.annotations.labels["swarmd.skip-on-rollback"] = "false"
    await plane.run(job, web)
    plane.slow |= {("migrate", 2), ("migrate", 1)}
    plane.broken.add(("web", 2))
    if phase == Deployment.ROLLING_BACK:
        plane.slow.remove(("migrate", 2))
    deployment = await plane.finish(await plane.begin(*release(2), rollback_on_failure=True), 20)
    assert phase == deployment.state
    await plane.start_leader()
    await plane.connect("a")
    plane.slow.clear()
    assert Deployment.ROLLED_BACK == (await plane.finish(deployment)).state
    assert [1, 1] == plane.versions()


async def test_deployment_fails_if_a_task_cannot_start_for_ten_minutes(plane):
    unplaceable = member("web", 1)
    unplaceable.task.placement.constraints.append("node.labels.zone==mars")
    deployment = await plane.finish(await plane.begin(unplaceable), 590)
    assert Deployment.RUNNING == deployment.state
    deployment = await plane.finish(deployment, 20)
    assert deployment.cause.startswith("web: no progress for 10 minutes: cannot start")


@pytest.mark.parametrize(
    ("fields", "others", "state"),
    [
        ({"detached": True}, (), Deployment.FAILED),
        ({"detached": True}, (migration(1),), Deployment.RUNNING),
        ({"detached": True, "rollback_on_failure": True}, (), Deployment.RUNNING),
        ({}, (), Deployment.RUNNING),
    ],
)
async def test_blocked_deployment_yields_only_if_nobody_waits_for_it(plane, fields, others, state):
    plane.slow.add(("migrate", 1))
    unplaceable = member("web", 1)
    unplaceable.task.placement.constraints.append("node.labels.zone==mars")
    deployment = await plane.finish(await plane.begin(unplaceable, *others, **fields), 15)
    assert Deployment.RUNNING == deployment.state
    await plane.cancel(deployment, only_if_blocked=True)
    assert state == plane.get(deployment).state


async def test_long_migration_is_not_a_lack_of_progress(plane):
    plane.slow.add(("migrate", 1))
    assert Deployment.RUNNING == (await plane.finish(await plane.begin(*release(1)), 650)).state


@pytest.mark.parametrize("action", ["DEPLOY", "ROLLBACK", "STOP", "START"])
async def test_second_deployment_is_refused_with_the_first(plane, action):
    plane.slow.add(("migrate", 1))
    first = await plane.begin(*release(1))
    request = plane.request(Deployment.Action.Value(action), specs=release(2))
    other = (await plane.send_request(request, "bob")).other
    assert (first.id, "alice on a") == (other.id, other.origin.author)
    assert [1] == plane.versions("migrate")


async def test_specs_that_predate_another_deployment_are_refused(plane):
    stale = plane.request(specs=release(1))
    other = await plane.run(*release(2))
    assert other.id == (await plane.send_request(stale)).other.id


async def test_repeated_request_starts_one_deployment(plane):
    request = plane.request(specs=release(1))
    responses = [await plane.send_request(request) for _ in range(2)]
    assert [request.id] * 2 == [response.deployment.id for response in responses]


async def test_cancelling_pauses_updates_and_leaves_the_migration_running(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2))
    await plane.cancel(deployment)
    assert "cancelled by bob on a" == plane.get(deployment).cause
    for request in (
        plane.request(specs=release(3)),
        plane.request(specs=release(3)[1:], prune=True),
        plane.request(Deployment.ROLLBACK),
    ):
        assert "migrate" == (await plane.send_request(request)).migration
    assert [2] == plane.versions("migrate")
    plane.slow.clear()
    await plane.wait(30)
    assert ([1, 1], "interrupted") == (plane.versions(), (await plane.outcomes())[2])
    with pytest.raises(FailedPreconditionError, match="has already ended: cancelled"):
        await plane.cancel(deployment)
    assert Deployment.SUCCEEDED == (await plane.run(*release(2))).state
    assert [2, 2] == plane.versions()


async def test_rollback_after_a_timeout_lets_the_migration_finish(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2), rollback_on_failure=True, timeout_seconds=60)
    (task,) = plane.running(plane.service("migrate"))
    deployment = await plane.finish(deployment, 80)
    assert (Deployment.ROLLING_BACK, State.RUNNING) == (
        deployment.state,
        plane.get(task).status.state,
    )
    plane.slow.clear()
    deployment = await plane.finish(deployment)
    assert Deployment.ROLLED_BACK == deployment.state
    assert deployment.cause.startswith("migrate: not converged after 60 s")
    assert ("web", 2) not in plane.started
    assert 1 == version_of(plane.service("migrate").spec.task)
    assert {1: "succeeded", 2: "failed", 3: "succeeded"} == await plane.outcomes()


async def test_automatic_rollback_continues_after_its_own_timeout(plane):
    await plane.run(member("web", 1, replicas=2, rollback={"parallelism": 1}))
    plane.behaviour = lambda _: State.STARTING
    new = member("web", 2, replicas=2, update={"parallelism": 0})
    deployment = await plane.run(new, rollback_on_failure=True, timeout_seconds=20)
    assert Deployment.FAILED == deployment.state
    assert "the rollback failed: web: not converged after 20 s" in deployment.cause
    plane.behaviour = lambda _: State.RUNNING
    for task in plane.tasks(plane.service()):
        if task.desired_state == State.RUNNING:
            await plane.report(task, State.RUNNING)
    await plane.wait(20)
    assert [1, 1] == plane.versions()
    assert "rollback completed" == plane.service().update_status.message


async def test_change_by_another_client_ends_the_deployment_without_a_rollback(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2), rollback_on_failure=True)
    await plane.apply(release(1, replicas=3)[1], client("bob"))
    assert Deployment.RUNNING == (await plane.finish(deployment, 10)).state
    await plane.apply(release(3)[1], client("bob"))
    deployment = await plane.finish(deployment)
    assert (Deployment.FAILED, "bob on a changed web") == (deployment.state, deployment.cause)
    assert 3 == version_of(plane.service().spec.task)
    assert {1: "succeeded", 2: "interrupted", 3: "unknown"} == await plane.outcomes()


async def test_rejected_spec_changes_nothing(plane):
    await plane.run(*release(1))
    before, invalid = (
        plane.store.view().services.find(),
        member("web", 2, {labels.DEPENDS_ON: "web"}),
    )
    with pytest.raises(InvalidArgumentError, match="failed to update service web"):
        await plane.begin(migration(2), invalid)
    assert before == plane.store.view().services.find()
    assert {1: "succeeded"} == await plane.outcomes()


async def test_large_deployment_is_rolled_back_if_a_late_spec_is_rejected(plane):
    await plane.run(member("web", 1))
    specs = [member(f"new{number}", 1, replicas=0) for number in range(60)]
    deployment = await plane.run(*specs, member("-", 1), rollback_on_failure=True)
    assert Deployment.ROLLED_BACK == deployment.state
    assert deployment.cause.startswith("failed to create service -: ")
    assert 1 == len(plane.store.view().services)


async def test_stack_stops_and_starts_in_dependency_order(plane):
    await plane.run(
        member("db", 1), member("web", 1, {labels.DEPENDS_ON: "db=healthy"}), migration(1)
    )
    plane.ignores_stop.add(plane.running(plane.service())[0].id)
    deployment = await plane.finish(await plane.begin(action=Deployment.STOP), 10)
    assert (Deployment.RUNNING, [1]) == (deployment.state, plane.versions("db"))
    await plane.start_leader()
    await plane.connect("a")
    plane.ignores_stop.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert not stopping.is_stopped(plane.service("migrate").spec)  # it has finished
    plane.broken.add(("db", 1))
    assert Deployment.FAILED == (await plane.run(action=Deployment.START)).state
    assert stopping.is_stopped(plane.service().spec)


ROTATION = {"action": Deployment.UPDATE_SECRET, "subject": "key", "data": b"two"}


async def test_secret_update_locks_its_stacks_and_reports_a_failure(plane):
    await plane.run(with_secret(member("web", 1, replicas=2), await plane.add_secret("key")))
    plane.behaviour = lambda task: (
        State.RUNNING if task.spec.container.secrets[0].secret_name == "key" else State.FAILED
    )
    plane.ignores_stop = {task.id for task in plane.running(plane.service())}
    deployment = await plane.begin(**ROTATION)
    assert ["secret key", "stack shop"] == deployment.locks
    assert deployment.id == (await plane.send_request(plane.request(Deployment.STOP))).other.id
    plane.ignores_stop.clear()
    assert Deployment.FAILED == (await plane.finish(deployment)).state
    assert Deployment.SUCCEEDED == (await plane.run(action=Deployment.ROLLBACK)).state
    assert [1, 1] == plane.versions()


async def test_secret_update_does_not_make_a_failed_release_succeed(plane):
    web = with_secret(member("web", 1), await plane.add_secret("key"))
    plane.broken.add(("migrate", 1))
    await plane.run(migration(1), web)
    assert Deployment.SUCCEEDED == (await plane.run(**ROTATION)).state
    assert {1: "failed", 2: "failed"} == await plane.outcomes()


async def test_secret_update_changes_nothing_if_a_service_has_a_canary(plane):
    secret = await plane.add_secret("key")
    await plane.run(*(with_secret(member(name, 1, replicas=2), secret) for name in ("api", "web")))
    await plane.canary(with_secret(member("web", 2, replicas=2), secret))
    version = plane.store.version
    with pytest.raises(FailedPreconditionError, match="web has a canary update"):
        await plane.begin(**ROTATION)
    assert version == plane.store.version


async def test_only_the_latest_deployments_are_kept(plane):
    started = [(await plane.run(member("web", 1))).id for _ in range(12)]
    assert set(started[2:]) == {item.id for item in plane.store.view().deployments.find()}


async def test_total_number_of_deployments_is_limited(plane, monkeypatch):
    monkeypatch.setattr(locks, "_RETAINED", 3)
    started = [(await plane.run(member("web", 1))).id for _ in range(5)]
    assert set(started[2:]) == {item.id for item in plane.store.view().deployments.find()}


async def test_history_is_stored_once_for_each_batch_of_services(plane):
    def stack(version):
        return [member(f"app{number}", version, replicas=0) for number in range(60)]

    await plane.run(*stack(1))
    with mock.patch.object(recording, "store_stack", wraps=recording.store_stack) as store:
        await plane.run(*stack(2))
    assert 3 == store.call_count  # two batches and the outcome
    assert [60, 60] == [len(revision.changes) for revision in await plane.stack_history()]
