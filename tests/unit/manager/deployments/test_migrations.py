"""A release that has worked counts as migrated."""

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping, switching
from tests.unit.manager.common.history.releases import client
from tests.unit.manager.deployments.stacks import (
    AFTER_MIGRATION,
    member,
    release,
    report,
    with_secret,
)

SKIP = "swarmd.skip-on-rollback"


def skipping(version):
    job, web = release(version)
    job.annotations.labels[SKIP] = "true"
    return job, web


async def scale(plane, replicas):
    spec = stopping.started(plane.service().spec)
    spec.replicated.replicas = replicas
    await plane.apply(spec)
    await plane.wait(5)


async def succeed(plane, *specs, **fields):
    deployment = await plane.run(*specs, **fields)
    assert Deployment.SUCCEEDED == deployment.state, deployment.cause
    return deployment


async def assert_operable(plane, version):
    await scale(plane, 3)
    assert [version] * 3 == plane.versions()
    await succeed(plane, action=Deployment.STOP)
    assert [] == plane.versions()
    await succeed(plane, action=Deployment.START)
    assert [version] * 3 == plane.versions()


@pytest.mark.parametrize("fate", ["failed", "cancelled", "renamed", "failed twice", "alone"])
async def test_release_keeps_working_after_a_later_migration(plane, fate):
    await succeed(plane, *release(1), report(1))
    job, *dependents = *release(2), report(2)
    if fate == "renamed":
        job.annotations.name = "upgrade"
        for spec in dependents:
            spec.annotations.labels[labels.DEPENDS_ON] = "upgrade=completed"
    (plane.slow if fate == "cancelled" else plane.broken).add((job.annotations.name, 2))
    deployment = await plane.begin(job, *(() if fate == "alone" else dependents))
    await (plane.cancel if fate == "cancelled" else plane.finish)(deployment)
    if fate == "failed twice":
        plane.broken.add(("migrate", 3))
        await plane.run(*release(3), report(3))
    plane.started.clear()
    await assert_operable(plane, 1)
    await plane.wait(65)
    assert {("web", 1), ("report", 1)} == plane.started - plane.slow
    await succeed(plane, *release(4), report(4))
    assert {4} == set(plane.versions())


async def test_release_moves_and_scales_during_a_migration_and_is_updated_afterwards(plane):
    await succeed(plane, *release(1), member("agent", 1, AFTER_MIGRATION, replicas=None))
    await plane.connect("b")
    plane.slow.add(("migrate", 2))
    job, web = release(2)
    job.annotations.labels["swarmd.node-loss"] = "replace"
    deployment = await plane.begin(job, web, member("agent", 2, AFTER_MIGRATION, replicas=None))
    await plane.connect("c")
    await plane.shut_down("a")
    await scale(plane, 3)
    assert ([1, 1, 1], [1, 1]) == (plane.versions(), plane.versions("agent"))
    plane.slow.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert ([2, 2, 2], [2, 2]) == (plane.versions(), plane.versions("agent"))


@pytest.mark.parametrize("order", [1, -1], ids=["job first", "job last"])
async def test_services_without_a_stack_keep_their_release_until_the_job_succeeds(plane, order):
    plane.broken.add(("migrate", 2))
    for version, step in ((1, 1), (2, order)):
        for spec in (*release(version), report(version))[::step]:
            del spec.annotations.labels[labels.STACK]
            await plane.apply(spec, client(token=str(version)))
    await scale(plane, 0)
    await scale(plane, 2)
    await plane.wait(65)
    assert [1, 1] == plane.versions()
    assert {1} == {version for name, version in plane.started if name == "report"}
    plane.broken.clear()
    await plane.apply(switching.forced(plane.service("migrate").spec))
    await plane.wait(30)
    assert [2, 2] == plane.versions()


async def test_stopped_stack_starts_its_previous_release_if_the_migration_fails(plane):
    await succeed(plane, *release(1))
    await succeed(plane, action=Deployment.STOP)
    await succeed(plane, *release(2))
    plane.broken.add(("migrate", 2))
    assert Deployment.FAILED == (await plane.run(action=Deployment.START)).state
    assert [1, 1] == plane.versions()


async def test_release_that_never_ran_does_not_count_as_migrated(plane):
    await succeed(plane, *release(1))
    await succeed(plane, action=Deployment.STOP)
    await succeed(plane, *release(2))
    await succeed(plane, *release(3))
    plane.broken = {("migrate", 3), ("web", 3)}
    await plane.run(action=Deployment.START)
    plane.broken = {("migrate", 2), ("web", 3)}
    await plane.apply(switching.forced(plane.service("migrate").spec))
    await plane.wait(30)
    await plane.run(*release(2))
    assert ("web", 2) not in plane.started


@pytest.mark.parametrize("specs", [(skipping, skipping), (release, skipping), (skipping, release)])
async def test_rollback_skips_the_job_and_the_next_deployment_runs_it(plane, specs):
    first, second = specs
    await succeed(plane, *first(1))
    plane.started.clear()
    plane.broken.add(("web", 2))
    deployment = await plane.run(*second(2), rollback_on_failure=True)
    assert (Deployment.ROLLED_BACK, []) == (deployment.state, deployment.warnings)
    await assert_operable(plane, 1)
    await succeed(plane, *first(1))
    assert ("migrate", 1) not in plane.started
    plane.started.clear()
    plane.broken = {("migrate", 2)}
    assert Deployment.FAILED == (await plane.run(*second(2))).state
    assert {"migrate"} == {name for name, version in plane.started if version == 2}


@pytest.mark.parametrize("kind", ["job", "service", "removed"])
async def test_failure_of_a_repeated_job_is_a_warning(plane, kind):
    def specs(version):
        job, web = release(version)
        job.annotations.labels[SKIP] = "false"
        if kind == "service":
            job.replicated.replicas = 1
        return (member("web", 2),) if (kind, version) == ("removed", 2) else (job, web)

    await succeed(plane, *specs(1))
    await succeed(plane, *specs(2), prune=True)
    plane.broken.add(("migrate", 1))
    (warning,) = (await succeed(plane, action=Deployment.ROLLBACK)).warnings
    assert warning.startswith("migrate failed when the rollback ran it again")
    await assert_operable(plane, 1)


async def test_rollback_runs_a_migration_that_never_completed(plane):
    await succeed(plane, *skipping(1))
    plane.broken.add(("migrate", 2))
    await plane.run(*skipping(2), rollback_on_failure=True)
    assert Deployment.ROLLED_BACK == (await plane.run(action=Deployment.ROLLBACK, revision=2)).state
    assert ("web", 2) not in plane.started


async def test_skipped_job_runs_if_forced_but_not_for_a_rotation(plane):
    secret = await plane.add_secret("key")
    for version in (1, 2):
        await succeed(plane, *(with_secret(spec, secret) for spec in skipping(version)))
    plane.started.clear()
    await succeed(plane, action=Deployment.ROLLBACK)
    await succeed(plane, action=Deployment.UPDATE_SECRET, subject="key", data=b"two")
    assert ("migrate", 1) not in plane.started
    await plane.apply(switching.forced(plane.service("migrate").spec))
    assert ("migrate", 1) in plane.started


async def test_history_of_an_older_manager_identifies_the_working_release(plane):
    def forget(tx):
        job = tx.services.copy(plane.service("migrate").id)
        job.ClearField("migration")
        tx.services.update(job)

    await succeed(plane, *release(1))
    plane.broken.add(("migrate", 2))
    await plane.run(*release(2))
    await plane.store.update(forget)
    await assert_operable(plane, 1)


async def test_job_that_runs_at_boot_cannot_be_skipped(plane):
    job, _ = skipping(1)
    job.annotations.labels["swarmd.run-at-boot"] = "true"
    with pytest.raises(InvalidArgumentError, match=r"cannot be combined with swarmd\.run-at-boot"):
        await plane.apply(job)


async def test_scheduled_job_cannot_run_at_boot(plane):
    spec = report(1)
    spec.annotations.labels["swarmd.run-at-boot"] = "true"
    with pytest.raises(InvalidArgumentError, match="cannot be combined with a schedule"):
        await plane.apply(spec)


async def test_deployment_ends_if_its_job_may_run_no_task(plane):
    job, web = release(1)
    job.replicated_job.max_concurrent = 0
    result = await plane.finish(await plane.begin(job, web), seconds=700)
    assert Deployment.FAILED == result.state
    assert "--max-concurrent is 0" in result.cause
