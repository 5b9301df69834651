"""The order of a deployment: check, migrate, switch, remove."""

import pytest

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.stacks import dry_run
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.common.history.releases import client, version_of
from tests.unit.manager.control_plane import Condition, State
from tests.unit.manager.deployments.stacks import (
    AFTER_MIGRATION,
    member,
    migration,
    release,
    with_secret,
)
from workers.manager.common.history import retention
from workers.manager.reports.states import StateCache

AUTOMATIC = {"prune": True, "rollback_on_failure": True}


def schedule(name, version):
    spec = migration(version)
    spec.annotations.name = name
    spec.annotations.labels[labels.CRON] = "@every 60s"
    return spec


def site(name, version):
    spec = member(name, version, AFTER_MIGRATION)
    spec.annotations.labels["swarmd.socket"] = "127.0.0.1:8000"
    return spec


def has_socket(plane):
    return "swarmd.socket" in plane.service().spec.annotations.labels


def container(name, image, version, needs=""):
    spec = member(name, version, {labels.DEPENDS_ON: needs} if needs else None)
    spec.task.container.image = image
    return spec


def step(name, image, version, needs=""):
    spec = container(name, image, version, needs)
    spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
    spec.task.restart.condition = Condition.NONE
    return spec


def names(plane):
    return sorted(service.spec.annotations.name for service in plane.store.view().services.find())


def stored_version(plane, name):
    return version_of(plane.service(name).spec.task)


def staged(plane):
    return [item for item in plane.store.view().revisions.find() if not item.number]


async def finish_migration(plane, name="migrate"):
    await plane.report(*plane.running(plane.service(name)), State.COMPLETE)


@pytest.mark.parametrize("automatic", [False, True])
@pytest.mark.parametrize("is_job", [False, True])
async def test_failed_migration_touches_no_other_service(plane, automatic, is_job):
    def specs(version):
        first, web = release(version)
        if not is_job:
            first.replicated.replicas = 1
        return first, web, member("worker", version), schedule("bill", version)

    await plane.run(*specs(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*specs(2), rollback_on_failure=automatic)
    await plane.wait(130)
    await plane.report(*plane.running(plane.service("migrate")), State.FAILED)
    state = (await plane.finish(deployment)).state
    assert (Deployment.ROLLED_BACK if automatic else Deployment.FAILED) == state
    await plane.wait(130)
    assert ("bill", 1) in plane.started
    assert ["migrate"] == [name for name, version in plane.started if version == 2]
    assert [] == staged(plane)


async def test_refused_spec_changes_nothing(plane):
    await plane.run(*release(1))
    first, web = release(2)
    web.task.container.secrets.add(secret_id="gone", secret_name="gone", file={"name": "key"})
    with pytest.raises(InvalidArgumentError, match="failed to update service web"):
        await plane.begin(first, web)
    assert (1, []) == (stored_version(plane, "migrate"), staged(plane))


async def test_spec_that_is_refused_after_the_migration_is_rolled_back(plane):
    await plane.run(migration(1), member("web", 1, AFTER_MIGRATION))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2), member("api", 2, AFTER_MIGRATION), **AUTOMATIC)
    other = member("api", 9)
    del other.annotations.labels[labels.STACK]
    await plane.apply(other, client("bob"))
    await finish_migration(plane)
    deployment = await plane.finish(deployment)
    assert (Deployment.ROLLED_BACK, [1]) == (deployment.state, plane.versions())
    assert deployment.cause.startswith("failed to create service api")


async def test_dependencies_of_a_migration_are_updated_first(plane):
    def specs(version):
        yield container("db", "app", version)
        yield step("migrate", "app", version, "db")
        yield container("web", "app", version, "migrate=completed")

    await plane.run(*specs(1))
    plane.slow.add(("migrate", 2))
    await plane.begin(*specs(2))
    await plane.wait(30)
    assert [[2], [2], [1]] == [plane.versions(name) for name in ("db", "migrate", "web")]


@pytest.mark.parametrize(
    ("condition", "works"), [("db", True), ("db=healthy", True), ("db=healthy", False)]
)
async def test_migration_waits_for_the_update_of_its_database(plane, condition, works):
    def specs(version):
        yield container("db", "postgres", version)
        yield step("migrate", "app", version, condition)
        yield container("web", "app", version, "migrate=completed")

    await plane.run(*specs(1))
    plane.ignore_stop("db")
    (old,) = plane.running(plane.service("db"))
    if not works:
        plane.broken.add(("db", 2))
    deployment = await plane.begin(*specs(2), **AUTOMATIC)
    await plane.wait(5)
    assert ("migrate", 2) not in plane.started
    await plane.report(old, State.SHUTDOWN)
    state = (await plane.finish(deployment)).state
    assert (Deployment.SUCCEEDED if works else Deployment.ROLLED_BACK) == state
    assert works == (("migrate", 2) in plane.started)


async def test_job_does_not_wait_for_an_update_that_has_replaced_every_task(plane):
    await plane.run(member("db", 1, replicas=2))
    await plane.apply(
        member(
            "db", 2, replicas=2, update={"delay": {}, "monitor": {"seconds": 600}, "parallelism": 0}
        )
    )
    await plane.apply(step("migrate", "app", 1, "db=healthy"))
    await plane.wait(20)
    assert services.update_in_progress(plane.service("db"))
    assert ("migrate", 1) in plane.started


async def test_dependency_of_a_second_migration_waits_for_the_first(plane):
    def specs(version):
        yield step("migrate", "app", version)
        yield container("api", "app", version)
        yield step("seed", "tools", version, "api")
        yield container("web", "proxy", version, "migrate=completed,seed=completed")

    await plane.run(*specs(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*specs(2))
    await plane.wait(30)
    assert 1 == stored_version(plane, "api")
    await finish_migration(plane)
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert [2] == plane.versions()


async def test_new_database_starts_beside_a_migration_that_does_not_declare_it(plane):
    plane.slow.add(("migrate", 1))
    await plane.begin(
        container("db", "postgres", 1),
        step("migrate", "app", 1),
        container("worker", "app", 1),
        container("web", "proxy", 1, "migrate=completed"),
    )
    await plane.wait(10)
    assert {("db", 1), ("migrate", 1)} == plane.started
    assert ["db", "migrate", "web"] == names(plane)  # Its data and constraints place the migration.


async def test_start_of_a_stopped_stack_runs_its_migration_first(plane):
    def specs(version):
        yield step("migrate", "app", version)
        yield container("web", "app", version, "migrate=completed")
        yield container("worker", "app", version)

    await plane.run(*specs(1))
    await plane.run(action=Deployment.STOP)
    await plane.run(*specs(2))
    plane.broken.add(("migrate", 2))
    await plane.run(action=Deployment.START)
    assert ["migrate"] == [name for name, version in plane.started if version == 2]


async def test_new_leader_applies_the_staged_specs(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2))
    await plane.store.update(lambda tx: retention.delete_orphans(tx, 0))
    await plane.start_leader()
    await plane.connect("a")
    await plane.wait(90)
    await finish_migration(plane)
    assert (Deployment.SUCCEEDED, [2, 2]) == (
        (await plane.finish(deployment)).state,
        plane.versions(),
    )
    assert {1: "succeeded", 2: "succeeded"} == await plane.outcomes()


async def test_scaling_during_a_migration_is_kept(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(*release(2))
    await plane.apply(release(1, replicas=3)[1], client("bob"))
    await finish_migration(plane)
    await plane.finish(deployment)
    assert [2, 2, 2] == plane.versions()


async def test_renamed_service_serves_until_the_switch_and_is_deleted_last(plane):
    await plane.run(migration(1), site("web", 1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.begin(migration(2), site("site", 2), **AUTOMATIC)
    await plane.wait(20)
    (old,) = plane.running(plane.service())
    plane.ignore_stop("web")
    await finish_migration(plane)
    await plane.wait(20)
    assert (["migrate", "web"], False) == (names(plane), has_socket(plane))
    await plane.report(old, State.SHUTDOWN)
    await plane.advance(1)
    assert ["migrate", "site", "web"] == names(plane)
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert (["migrate", "site"], [2]) == (names(plane), plane.versions("site"))
    await plane.run(action=Deployment.ROLLBACK)
    assert ([1], True) == (plane.versions(), has_socket(plane))


@pytest.mark.parametrize("is_rollback", [False, True])
async def test_renamed_site_does_not_wait_for_a_renamed_worker(plane, is_rollback):
    releases = [("web", "worker"), ("site", "queue")]
    for version, (web, worker) in enumerate(releases[: 1 + is_rollback], 1):
        await plane.run(migration(1), site(web, version), member(worker, version), prune=True)
    plane.ignore_stop("queue" if is_rollback else "worker")
    if is_rollback:
        await plane.begin(action=Deployment.ROLLBACK)
    else:
        await plane.begin(migration(1), site("site", 2), member("queue", 2), prune=True)
    await plane.wait(10)
    assert [1] == plane.versions()
    assert [] == plane.versions("worker") if is_rollback else plane.service("queue") is None


async def test_deployment_that_changes_only_a_migration_waits_for_its_result(plane):
    def specs(version):
        first, web = migration(version), release(1)[1]
        first.replicated.replicas = 1
        return first, web

    await plane.run(*specs(1))
    plane.slow.add(("migrate", 2))
    deployment = await plane.finish(await plane.begin(*specs(2)), 30)
    assert Deployment.RUNNING == deployment.state
    await plane.report(*plane.running(plane.service("migrate")), State.FAILED)
    assert Deployment.FAILED == (await plane.finish(deployment)).state


@pytest.mark.parametrize("repair", ["automatic", "rollback", "deployment"])
async def test_failed_rename_starts_the_same_service_again(plane, repair):
    await plane.run(migration(1), site("web", 1))
    service_id = plane.service().id
    plane.broken.add(("site", 2))
    is_automatic = repair == "automatic"
    await plane.run(migration(2), site("site", 2), prune=True, rollback_on_failure=is_automatic)
    if repair == "rollback":
        await plane.run(action=Deployment.ROLLBACK)
    elif repair == "deployment":
        await plane.run(migration(1), site("web", 1), prune=True)
    assert (["migrate", "web"], [1]) == (names(plane), plane.versions())
    assert (service_id, True) == (plane.service().id, has_socket(plane))


async def test_service_that_a_cancelled_rename_leaves_stopped_is_a_problem(plane):
    async def state():
        (summary,) = await cache.read(plane.clock.now(), [plane.service().id])
        return summary.has_problem, summary.reason

    cache = StateCache(plane.store)
    await plane.run(migration(1), site("web", 1))
    await plane.wait(60)
    plane.ignore_stop("web")
    deployment = await plane.begin(migration(2), site("site", 2), **AUTOMATIC)
    await plane.wait(5)
    assert stopping.is_stopped(plane.service().spec)
    assert not (await state())[0]
    await plane.cancel(deployment)
    reason = "an unfinished deployment has stopped it; deploy again, or run `swarmd rollback shop`"
    assert (True, reason) == await state()


async def test_pruned_database_stops_first_if_the_migration_needs_its_volume(plane):
    def specs(name, version):
        database = container(name, "postgres", version)
        database.task.container.mounts.add(type="VOLUME", source="data", target="/data")
        web = container(f"web{version}", "app", version, "migrate=completed")
        return database, step("migrate", "app", version, name), web

    await plane.run(*specs("db", 1))
    plane.slow.add(("migrate", 2))
    await plane.begin(*specs("pg", 2), **AUTOMATIC)
    await plane.wait(20)
    assert [[], [2], [2], [1]] == [plane.versions(name) for name in ("db", "pg", "migrate", "web1")]


async def test_renamed_job_finishes_its_run_before_its_successor_is_added(plane):
    plane.slow.add(("bill", 1))
    await plane.run(member("web", 1), schedule("bill", 1))
    await plane.wait(65)
    (run,) = plane.running(plane.service("bill"))
    deployment = await plane.begin(member("web", 2), schedule("invoice", 2), **AUTOMATIC)
    await plane.wait(130)
    assert (["bill", "web"], [2]) == (names(plane), plane.versions())
    assert [run.id] == [task.id for task in plane.running(plane.service("bill"))]
    await plane.report(run, State.COMPLETE)
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert ["invoice", "web"] == names(plane)


async def test_failed_deployment_resumes_a_pruned_schedule(plane):
    await plane.run(member("web", 1), schedule("bill", 1))
    before = plane.service("bill")
    plane.broken.add(("web", 2))
    deployment = await plane.run(member("web", 2), schedule("invoice", 2), **AUTOMATIC)
    assert (["bill", "web"], []) == (names(plane), deployment.warnings)
    assert (before.id, before.spec) == (plane.service("bill").id, plane.service("bill").spec)


async def test_rollback_lets_a_job_that_it_removes_finish(plane):
    plane.slow.add(("bill", 2))
    await plane.run(member("web", 1))
    await plane.run(member("web", 2), schedule("bill", 2))
    await plane.wait(65)
    rollback = await plane.begin(action=Deployment.ROLLBACK)
    await plane.wait(30)
    assert ([1], True) == (plane.versions(), bool(runs.active(plane.service("bill"))))
    await plane.report(*plane.running(plane.service("bill")), State.COMPLETE)
    assert (Deployment.SUCCEEDED, ["web"]) == ((await plane.finish(rollback)).state, names(plane))
    assert dict.fromkeys((1, 2, 3), "succeeded") == await plane.outcomes()


async def test_restored_job_waits_for_the_run_of_its_successor(plane):
    plane.slow.add(("invoice", 2))
    await plane.run(schedule("bill", 1))
    await plane.run(schedule("invoice", 2), prune=True)
    await plane.wait(65)
    await plane.begin(action=Deployment.ROLLBACK)
    await plane.wait(70)
    assert {("invoice", 2)} == plane.started
    await plane.report(*plane.running(plane.service("invoice")), State.COMPLETE)
    await plane.wait(5)
    assert ("bill", 1) in plane.started


async def test_removal_of_a_stack_names_the_run_that_it_cancels(plane):
    plane.slow.add(("bill", 1))
    await plane.run(schedule("bill", 1))
    await plane.wait(65)
    removal = await plane.finish(await plane.begin_removal())
    assert ["the run of bill was cancelled: check its effects"] == removal.warnings


async def test_cancellation_lets_the_run_of_a_new_schedule_finish(plane):
    plane.slow.add(("bill", 2))
    await plane.run(member("web", 1))
    plane.ignore_stop("web")
    deployment = await plane.begin(member("web", 2), schedule("bill", 2))
    await plane.wait(65)
    await plane.cancel(deployment)
    await plane.wait(5)
    await plane.report(*plane.running(plane.service("bill")), State.COMPLETE)
    await plane.wait(130)
    assert [runs.Run.SUCCEEDED] == [
        run.outcome for run in runs.read(plane.service("bill")).entries if run.attempts
    ]


@pytest.mark.parametrize("is_automatic", [False, True])
async def test_rollback_of_a_rename_waits_for_the_new_service_to_exit(plane, is_automatic):
    await plane.run(member("web", 1), member("beat", 1))
    deployment = await plane.begin(member("web", 2), member("clock", 2), **AUTOMATIC)
    await plane.wait(2)
    (successor,) = plane.running(plane.service("clock"))
    plane.ignore_stop("clock")
    if is_automatic:
        plane.broken.add(("web", 2))
        await plane.report(*plane.running(plane.service()), State.FAILED)
    else:
        await plane.finish(deployment)
        deployment = await plane.begin(action=Deployment.ROLLBACK)
    await plane.wait(10)
    assert ([1], []) == (plane.versions(), plane.versions("beat"))
    await plane.report(successor, State.SHUTDOWN)
    await plane.finish(deployment)
    assert [1] == plane.versions("beat")


async def test_stopped_service_stays_stopped_if_its_removal_is_undone(plane):
    await plane.run(member("web", 1), member("worker", 1))
    await plane.apply(stopping.stopped(member("worker", 1)))
    plane.broken.add(("web", 2))
    assert Deployment.ROLLED_BACK == (await plane.run(member("web", 2), **AUTOMATIC)).state
    assert stopping.is_stopped(plane.service("worker").spec)


async def test_pruning_keeps_the_services_of_inactive_profiles(plane):
    await plane.run(member("web", 1), member("worker", 1), member("old", 1))
    await plane.run(member("web", 2), prune=True, inactive=["worker"])
    assert (["web", "worker"], [1]) == (names(plane), plane.versions("worker"))


async def test_inactive_service_that_keeps_a_replaced_secret_is_named(plane):
    old = await plane.add_secret("key")
    await plane.run(*(with_secret(member(name, 1), old) for name in ("web", "worker")))
    version = {"name": "key.2", "labels": {labels.VERSION_OF: "key"}}
    request = api.CreateSecretRequest(spec={"annotations": version, "data": b"two"})
    web = with_secret(
        member("web", 1), (await plane.control.CreateSecret(request, client())).secret
    )
    web.task.container.secrets[0].secret_name = "key.2"
    (warning,) = (await plane.run(web, inactive=["worker"])).warnings
    assert warning.startswith("worker keeps secret key instead of key.2, because its profile")


@pytest.mark.parametrize("is_rolled_back", [False, True])
async def test_deployed_secret_runs_the_migration_as_the_client_predicts(plane, is_rolled_back):
    web = member("web", 1, AFTER_MIGRATION)
    old, new = [await plane.add_secret(name) for name in ("key", "other")]
    await plane.run(with_secret(migration(1), old), web)
    if is_rolled_back:
        plane.broken.add(("migrate", 2))
        await plane.run(with_secret(migration(2), old), web, **AUTOMATIC)
    before = plane.service("migrate")
    plane.started.clear()
    await plane.run(with_secret(migration(1), new), web)
    assert ("migrate", 1) in plane.started
    assert dry_run._runs_again(before, plane.service("migrate").spec)


async def test_large_stack_is_staged_and_pruned_in_batches(plane):
    def specs(prefix, version):
        others = (member(f"{prefix}{index}", version, replicas=0) for index in range(60))
        return *release(version), *others

    await plane.run(*specs("a", 1))
    assert Deployment.SUCCEEDED == (await plane.run(*specs("b", 2), **AUTOMATIC)).state
    assert sorted(spec.annotations.name for spec in specs("b", 2)) == names(plane)
    assert {1: "succeeded", 2: "succeeded"} == await plane.outcomes()
