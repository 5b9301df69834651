"""The release and the state that a rollback restores."""

from random import Random

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.common.history.releases import client, spec, version_of
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, release, with_secret

ROLLBACK = {"action": Deployment.ROLLBACK}
PINNED = {"swarmd.pin": "true"}


@pytest.mark.parametrize("name", ["migrate", "web"])
@pytest.mark.parametrize("automatic", [False, True])
async def test_plain_rollback_never_restores_a_failed_release(plane, name, automatic):
    await plane.run(*release(1))
    await plane.run(*release(2))
    plane.broken |= {(name, 3), (name, 4)}
    await plane.run(*release(3))
    await plane.run(*release(4), rollback_on_failure=automatic)
    if not automatic:
        assert Deployment.SUCCEEDED == (await plane.run(**ROLLBACK)).state
    for _ in range(2):
        await plane.assert_nothing_to_undo()
    assert [2, 2] == plane.versions()
    deployment = await plane.run(**ROLLBACK, revision=3)
    assert ["the deployment of revision 3 failed"] == deployment.warnings
    assert (Deployment.ROLLED_BACK, [2, 2]) == (deployment.state, plane.versions())


@pytest.mark.parametrize("revision", [0, 1])
async def test_failed_rollback_is_undone_and_can_be_tried_again(plane, revision):
    await plane.run(*release(1))
    await plane.run(*release(2), member("worker", 2))
    plane.broken.add(("web", 1))
    assert Deployment.ROLLED_BACK == (await plane.run(**ROLLBACK)).state
    assert ([2, 2], [2]) == (plane.versions(), plane.versions("worker"))
    plane.broken.clear()
    assert Deployment.SUCCEEDED == (await plane.run(**ROLLBACK, revision=revision)).state
    assert [1, 1] == plane.versions()
    assert ["failed", "succeeded", "succeeded"] == list((await plane.outcomes()).values())[2:]


async def test_failed_rollback_does_not_return_to_a_failed_release(plane):
    await plane.run(*release(1))
    plane.broken.add(("web", 2))
    await plane.run(*release(2))
    plane.broken.add(("web", 1))
    await plane.report(plane.running(plane.service())[0], State.FAILED)
    assert Deployment.FAILED == (await plane.run(**ROLLBACK)).state
    assert 1 == version_of(plane.service().spec.task)


async def test_rollback_succeeds_if_the_migration_that_it_waited_for_fails(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2), rollback_on_failure=True, timeout_seconds=30)
    await plane.wait(40)
    plane.broken.add(("migrate", 2))
    assert Deployment.ROLLED_BACK == (await plane.finish(deployment)).state
    assert {1: "succeeded", 2: "failed", 3: "succeeded"} == await plane.outcomes()


async def test_second_rollback_undoes_the_first_if_both_releases_worked(plane):
    await plane.run(*release(1))
    await plane.run(*release(2))
    for version in (1, 2, 1):
        await plane.run(**ROLLBACK)
        assert [version] * 2 == plane.versions()


async def test_rollback_after_a_failure_without_a_revision_keeps_the_release(plane):
    await plane.run(member("web", 1))
    await plane.run(member("web", 2))
    await plane.wait(30)  # an earlier crash would count against the release itself
    plane.broken.add(("web", 2))
    assert Deployment.FAILED == (await plane.run(member("web", 2, replicas=2))).state
    assert 2 == (await plane.run(**ROLLBACK)).restored


async def test_rollback_skips_the_paused_release_of_a_docker_client(plane):
    plane.broken |= {("web", 2), ("web", 3)}
    for version in (1, 2, 3):
        await plane.apply(member("web", version, replicas=3), client(token=str(version)))
        await plane.wait(20)
    assert {1: "unknown", 2: "failed", 3: "failed"} == await plane.outcomes()
    await plane.run(**ROLLBACK)
    assert [1, 1, 1] == plane.versions()


@pytest.mark.parametrize("repair", ["rollback", "client"])
async def test_revision_that_replaces_a_failed_service_last_has_not_failed(plane, repair):
    await plane.run(*release(1))
    plane.broken.add(("web", 2))
    await plane.run(*release(2))
    if repair == "rollback":
        await plane.run(**ROLLBACK)
    else:
        for item in release(3):
            await plane.apply(item, client(token="3"))
    await plane.wait(20)
    outcome = "succeeded" if repair == "rollback" else "unknown"
    assert {1: "succeeded", 2: "failed", 3: outcome} == await plane.outcomes()


async def test_release_that_recovers_becomes_the_target_again(plane):
    await plane.run(*release(1))
    assert Deployment.FAILED == (await plane.run(*release(2, 1), timeout_seconds=1)).state
    await plane.wait(30)
    plane.broken.add(("web", 3))
    assert 3 == (await plane.run(*release(3), rollback_on_failure=True)).restored
    assert ([2], "failed") == (plane.versions(), (await plane.outcomes())[2])


async def test_first_release_is_recorded_soon_after_a_slow_start(plane):
    plane.behaviour = lambda task: State.STARTING
    await plane.begin(member("web", 1))
    await plane.wait(20)
    (task,) = plane.store.view().tasks.find()
    plane.behaviour = lambda task: State.RUNNING
    await plane.report(task, State.RUNNING)
    await plane.wait(10)
    assert [1] == [record.working_revision for record in plane.store.view().records.find()]


async def test_last_working_release_outlasts_any_number_of_failures(plane):
    await plane.run(member("web", 1))
    for version in range(2, 15):
        plane.broken.add(("web", version))
        await plane.run(member("web", version))
    assert [1, *range(5, 15)] == list(await plane.outcomes())
    await plane.run(**ROLLBACK)
    assert [1] == plane.versions()


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.parametrize("by_number", [False, True])
async def test_service_returns_to_the_last_working_revision(plane, replicas, by_number):
    for version in range(1, 14):
        await plane.apply(spec("web", version, replicas=replicas))
        await plane.wait(10)
        plane.broken.add(("web", version + 1))
    history = (await plane.history()).revisions
    assert [(1, False), *((number, True) for number in range(4, 14))] == [
        (revision.number, revision.failed) for revision in history
    ]
    await (plane.restore(1) if by_number else plane.roll_back())
    await plane.wait(20)
    assert [1] * replicas == plane.versions()


async def test_revision_is_kept_while_a_task_runs_it(plane):
    slowly = {"parallelism": 1, "delay": {"seconds": 3600}}
    for version in range(1, 14):
        await plane.apply(spec("web", version, replicas=3, update=slowly))
    assert 1 in plane.versions()
    assert set(plane.versions()) <= {item.number for item in (await plane.history()).revisions}


async def test_update_pauses_instead_of_rolling_back_to_a_removed_secret(plane):
    secret, update = await plane.add_secret("key"), {"failure_action": "ROLLBACK", "parallelism": 1}
    await plane.apply(with_secret(spec("web", 1, replicas=2, update=update), secret))
    await plane.delete(secret)
    plane.broken.add(("web", 2))
    await plane.apply(spec("web", 2, replicas=2, update=update))
    await plane.wait(10)
    message = plane.service().update_status.message
    assert message.startswith("update paused due to failure")
    assert message.endswith("uses a secret, config or network that was removed")


@pytest.mark.parametrize("automatic", [False, True])
@pytest.mark.parametrize("name", ["migrate", "web"])
async def test_stopped_stack_is_stopped_again_and_can_start(plane, automatic, name):
    await plane.run(*release(1, replicas=3), member("agent", 1, replicas=None))
    await plane.run(action=Deployment.STOP)
    plane.broken.add((name, 2))
    specs = (*release(2, replicas=2), member("agent", 2, replicas=None))  # a new count starts it
    deployment = await plane.run(*specs, rollback_on_failure=automatic)
    if not automatic:
        deployment = await plane.run(**ROLLBACK)
    assert deployment.state == (Deployment.ROLLED_BACK if automatic else Deployment.SUCCEEDED)
    assert all(stopping.is_stopped(item.spec) for item in plane.store.view().services.find())
    assert [] == plane.versions() + plane.versions("agent")
    assert Deployment.SUCCEEDED == (await plane.run(action=Deployment.START)).state
    replicas = 3 if automatic or name == "migrate" else 2
    assert ([1] * replicas, [1]) == (plane.versions(), plane.versions("agent"))


async def test_rollback_of_a_successful_deployment_stops_nothing(plane):
    await plane.run(member("web", 1))
    await plane.run(action=Deployment.STOP)
    await plane.run(member("web", 2, replicas=2))
    await plane.run(**ROLLBACK)
    assert [1, 1] == plane.versions()


async def prune_pinned_service(plane):
    """Remove a service that is pinned to node a, which is then busier than node b."""
    await plane.run(member("db", 1, PINNED), member("web", 1, replicas=3))
    await plane.apply(member("db", 1, PINNED, replicas=2))
    await plane.connect("b")
    await plane.run(member("web", 1, replicas=3), prune=True)


async def test_removed_service_returns_with_its_pins_and_replica_count(plane):
    await prune_pinned_service(plane)
    await plane.run(**ROLLBACK)
    assert ["a", "a"] == plane.nodes_of(plane.service("db"))


async def test_rollback_is_refused_if_a_pinned_node_was_removed(plane):
    await prune_pinned_service(plane)
    await plane.disconnect("a")
    await plane.delete(plane.node("a"))
    with pytest.raises(FailedPreconditionError, match="db: replica 1 was pinned to node a"):
        await plane.begin(**ROLLBACK)


async def test_removed_service_follows_its_data_instead_of_its_old_pin(plane):
    await plane.run(member("db", 1, {"swarmd.data-directory": "true"}), member("web", 1))
    await plane.connect("b")
    await plane.run(member("web", 1), prune=True)
    (record,) = plane.store.view().data.find()
    record = type(record)(id=record.id, meta=record.meta, home={"node_id": "b"})
    await plane.store.update(lambda tx: tx.data.update(record))
    await plane.disconnect("a")
    await plane.delete(plane.node("a"))
    await plane.run(**ROLLBACK)
    assert ["b"] == plane.nodes_of(plane.service("db"))


async def test_rollback_is_refused_if_no_node_can_run_the_release(plane):
    await plane.change(plane.node("a"), lambda node: node.spec.annotations.labels.update(ssd="1"))
    constrained = member("web", 1)
    constrained.task.placement.constraints.append("node.labels.ssd==1")
    await plane.run(constrained)
    await plane.run(member("web", 2))
    await plane.change(plane.node("a"), lambda node: node.spec.annotations.labels.clear())
    with pytest.raises(FailedPreconditionError, match="no node meets the constraints of web"):
        await plane.begin(**ROLLBACK)


async def test_refused_automatic_rollback_ends_the_deployment(plane):
    await plane.change(plane.node("a"), lambda node: node.spec.annotations.labels.update(ssd="1"))
    constrained = member("web", 1)
    constrained.task.placement.constraints.append("node.labels.ssd==1")
    await plane.run(constrained)
    await plane.change(plane.node("a"), lambda node: node.spec.annotations.labels.clear())
    plane.broken.add(("web", 2))
    deployment = await plane.run(member("web", 2), rollback_on_failure=True)
    assert Deployment.FAILED == deployment.state
    assert "; the rollback failed: cannot restore revision 1" in deployment.cause


@pytest.mark.parametrize("seed", range(4))
async def test_rollback_after_any_history_runs_a_release_that_worked(plane, seed):
    rng, working = Random(seed), 1
    await plane.run(*release(1))
    for version in range(2, 14):
        failing = rng.choice(["", "migrate", "web", "web"])
        plane.broken.add((failing, version))
        deployment = await plane.run(*release(version), rollback_on_failure=rng.random() < 0.4)
        assert (not failing) == (deployment.state == Deployment.SUCCEEDED)
        if not failing:
            working = version
        elif deployment.state == Deployment.ROLLED_BACK:
            await plane.assert_nothing_to_undo()
            assert [working] * 2 == plane.versions()
        elif rng.random() < 0.4:
            assert Deployment.SUCCEEDED == (await plane.run(**ROLLBACK)).state
            assert [working] * 2 == plane.versions()


async def test_rollback_undoes_the_replica_count_of_the_last_file_and_nothing_older(plane):
    await plane.run(member("db", 1), member("web", 1, replicas=2))
    await plane.run(member("db", 2), member("web", 1, replicas=2))
    database = plane.service("db").spec
    await plane.run(member("db", 2), member("web", 1, replicas=4))
    for expected in ([1] * 2, [1] * 4):
        assert Deployment.SUCCEEDED == (await plane.run(action=Deployment.ROLLBACK)).state
        assert (expected, database) == (plane.versions(), plane.service("db").spec)


async def test_rollback_keeps_a_replica_count_that_was_set_after_the_deployment(plane):
    await plane.run(member("web", 1, replicas=2))
    await plane.run(member("web", 1, replicas=4))
    await plane.apply(member("web", 1, replicas=3))
    await plane.run(action=Deployment.ROLLBACK)
    assert [1, 1, 1] == plane.versions()


@pytest.mark.parametrize(("kind", "is_automatic"), [("automatic", True), ("manually", False)])
async def test_status_tells_an_automatic_rollback_from_a_manual_one(plane, kind, is_automatic):
    await plane.run(member("web", 1))
    usual = plane.behaviour
    plane.behaviour = lambda task: (
        State.STARTING if task.status.state < State.RUNNING else usual(task)
    )
    await plane.begin(member("web", 2), rollback_on_failure=is_automatic, timeout_seconds=10)
    await plane.wait(13)
    if not is_automatic:
        await plane.begin(action=Deployment.ROLLBACK)
    assert plane.service().update_status.message.startswith(kind)


async def test_rollback_to_an_earlier_service_of_the_same_name_gets_an_unused_version(plane):
    await plane.run(member("db", 1), member("web", 1))
    await plane.run(member("db", 1), prune=True)
    await plane.run(member("db", 1), stopping.stopped(member("web", 2)))
    await plane.run(member("db", 1), member("web", 2))
    result = await plane.run(action=Deployment.ROLLBACK, revision=1)
    assert (Deployment.SUCCEEDED, [1]) == (result.state, plane.versions())


async def test_stack_remembers_its_first_and_its_recent_directories(plane):
    for name in ("srv", "srv", *range(20), 18):
        await plane.run(member("web", 1), directory=f"/{name}")
    request = ListStackRevisionsRequest(name="shop")
    history = await plane.api.ListStackRevisions(request, client())
    assert "/18" == history.directory
    assert ["/srv", *(f"/{number}" for number in range(10, 20))] == history.earlier_directories
