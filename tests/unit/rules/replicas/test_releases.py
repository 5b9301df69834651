"""The release of a new task, a replica's past and the target of a rollback, on a real manager."""

from types import SimpleNamespace

import pytest

from swarmd import api
from swarmd.api.protos.states_pb2 import ListStatesRequest
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.rollbacks import find_target
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.common.history.releases import client, spec
from tests.unit.manager.deployments.stacks import AFTER_MIGRATION, member, migration, report
from workers.manager.reports.states import StateCache, StatesApi


async def state(plane, name="web"):
    request = ListStatesRequest(service_ids=[plane.service(name).id], max_replicas=9)
    return (await StatesApi(plane.store, plane.clock).ListStates(request, None)).states[0]


async def apply(plane, *specs, seconds=15):
    for number, item in enumerate(specs):
        await plane.apply(item, client(token=f"{plane.clock.now()} {number}"))
        await plane.wait(seconds)


async def recreate_migration(plane):
    await plane.remove("migrate")
    plane.slow.add(("migrate", 2))
    await plane.apply(migration(2))


def web(version, replicas=1):
    return member("web", version, AFTER_MIGRATION, replicas=replicas)


@pytest.mark.parametrize("situation", ["running", "stopped", "older data"])
async def test_new_replica_gets_the_release_that_worked(plane, situation):
    await apply(plane, migration(1), member("web", 1), web(2), web(3))
    if situation == "stopped":
        await apply(plane, web(3, 0))
    await recreate_migration(plane)
    await apply(plane, web(4, int(situation != "stopped")))
    if situation == "older data":
        await plane.store.update(lambda tx: tx.records.delete(plane.service().id))
    await apply(plane, web(4, 2))
    assert plane.versions() == [3, 3]
    answer = await state(plane)
    assert (answer.revision, dict(answer.other_releases)) == (4, {"revision 3": 2})
    assert [item.release for item in answer.replicas] == ["revision 3"] * 2


@pytest.mark.parametrize("seconds", [0, 65])
async def test_scheduled_run_gets_the_release_that_was_migrated(plane, seconds):
    first = report(1)
    del first.annotations.labels[labels.DEPENDS_ON]
    await apply(plane, migration(1), first, report(2), report(3), seconds=seconds)
    await recreate_migration(plane)
    plane.started.clear()
    await plane.wait(65)
    assert {version for name, version in plane.started if name == "report"} == {3}


async def test_replica_waits_if_no_release_is_known_to_work(plane):
    plane.slow.add(("migrate", 1))
    await apply(plane, migration(1), member("web", 1, replicas=0), web(2))
    assert (plane.versions(), (await state(plane)).state) == ([], "waiting")


async def test_crashes_outlast_restarts_and_a_stop_but_not_the_service(plane):
    await apply(plane, current := spec())
    for _ in range(8):
        (crashed,) = plane.running(plane.service())
        await plane.report(crashed, api.TaskState.FAILED)
        await plane.wait(10)
    for current.task.force_update in range(1, 7):
        await apply(plane, current, seconds=10)
    old = [
        task.id
        for task in plane.tasks(plane.service())
        if task.status.state > api.TaskState.RUNNING
    ]
    await plane.store.update(lambda tx: list(map(tx.tasks.delete, old)))
    answer = await state(plane)
    assert (answer.state, answer.restarts, answer.last_failure.task_id) == (
        "running",
        8,
        crashed.id,
    )
    await apply(plane, stopping.stopped(current))
    assert plane.store.view().records.get(plane.service().id).last_failure == answer.last_failure
    await plane.remove("web")
    assert len(plane.store.view().records) == 0


async def test_clean_exits_are_a_loop_without_a_task_history(plane):
    plane.behaviour = lambda task: api.TaskState.COMPLETE
    await apply(plane, spec(), seconds=30)
    old = [task.id for task in plane.tasks(plane.service())[:-1]]
    await plane.store.update(lambda tx: list(map(tx.tasks.delete, old)))
    assert (await state(plane)).reason.startswith("the program exits with 0")


async def test_new_release_starts_counting_again(plane):
    plane.broken.add(("web", 1))
    await apply(plane, spec(), spec(version=2))
    answer = await state(plane)
    assert (answer.state, answer.restarts) == ("running", 0)
    with pytest.raises(FailedPreconditionError, match="no earlier revision that worked"):
        await target(plane)


async def test_retried_job_reports_its_first_failure(plane):
    job = migration(1)
    job.task.restart.condition, job.task.restart.max_attempts = api.RestartPolicy.ON_FAILURE, 2
    plane.broken.add(("migrate", 1))
    deployment = await plane.run(job)
    first, _, last = plane.tasks(plane.service("migrate"))
    assert [item.task_id for item in deployment.failures] == [last.id, first.id]
    assert (await state(plane, "migrate")).first_failure.task_id == first.id


async def test_only_changed_services_are_computed_again(plane):
    await apply(plane, spec("a"), spec("b"))
    cache = StateCache(plane.store)
    before = await cache.read(plane.clock.now())
    await plane.report(plane.running(plane.service("b"))[0], api.TaskState.FAILED)
    assert [item.name for item in await cache.read(plane.clock.now()) if item not in before] == [
        "b"
    ]


async def target(plane, name="web"):
    releases = SimpleNamespace(ListRevisions=lambda _: plane.history(name))
    return await find_target(releases, plane.service(name))


@pytest.mark.parametrize("name", ["web", "worker"])
async def test_no_rollback_returns_to_a_failed_deployment(plane, name):
    plane.broken.add(("web", 3))
    for version in (1, 2, 3):
        await plane.run(member("web", version), member("worker", version), rollback_on_failure=True)
    advice = f"stays at revision 4; to go further back, see `swarmctl service history {name}`"
    with pytest.raises(FailedPreconditionError, match=advice):
        await target(plane, name)
    with pytest.raises(FailedPreconditionError, match="revision 3, which has failed"):
        await plane.roll_back(name)
    await plane.restore(3, name)
    assert plane.service(name).spec.task.container.dir == "/v3"


async def test_rollback_skips_scaling_unless_there_is_no_history(plane):
    await apply(plane, spec(), spec(replicas=2))
    assert (await target(plane)).name == "its previous spec"
    await apply(plane, spec(version=2, replicas=2), spec(version=2, replicas=3))
    chosen = await target(plane)
    assert (chosen.name, chosen.is_previous) == ("revision 1", False)
    assert [(item.old, item.new) for item in chosen.changes(plane.service())] == [("/v2", "/v1")]


async def test_rollback_stores_no_cycle_but_tolerates_a_removed_dependency(plane):
    await apply(
        plane,
        member("db", 1),
        member("web", 1, {labels.DEPENDS_ON: "db"}),
        member("web", 2),
        member("db", 1, {labels.DEPENDS_ON: "web"}),
    )
    with pytest.raises(FailedPreconditionError, match="dependency cycle"):
        await plane.roll_back()
    await plane.remove("db")
    assert await plane.restore(1)
