"""The leader decides the outcome of the `service` commands."""

import pytest

from swarmd import api
from swarmd.api import conditions, services
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.rules import labels
from swarmd.rules.jobs.runs import Run
from swarmd.rules.lifecycle import switching
from swarmd.rules.replicas.summary import Summary
from tests.support.objects import job_runs
from tests.unit.manager.common.history.releases import version_of
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration, release, report
from workers.manager.common.facts import facts_of
from workers.manager.deployments import program_changes

AFTER_DB = {labels.DEPENDS_ON: "db=healthy"}


async def test_update_behind_a_failed_migration_fails_at_once(plane):
    await plane.run(*release(1))
    plane.broken.add(("migrate", 2))
    await plane.apply(migration(2))
    result = await plane.finish(await plane.begin_update(release(2)[1]), 10)
    assert (Deployment.FAILED, "migrate") == (result.state, result.failures[0].service)
    assert [1, 1] == plane.versions()


async def test_update_waits_for_a_running_migration_across_a_leader_change(plane):
    await plane.run(*release(1))
    plane.slow.add(("migrate", 2))
    await plane.apply(migration(2))
    operation = await plane.begin_update(release(2)[1])
    await plane.start_leader()
    await plane.connect("a")
    assert Deployment.RUNNING == (await plane.finish(operation, 30)).state
    plane.slow.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(operation)).state
    assert [2, 2] == plane.versions()


async def test_restart_does_not_need_its_dependency(plane):
    await plane.run(member("db", 1), member("web", 1, AFTER_DB))
    plane.broken.add(("db", 1))
    await plane.wait(20)
    result = await plane.finish(await plane.begin_update(switching.forced(plane.service().spec)))
    assert Deployment.SUCCEEDED == result.state


async def test_timeout_leaves_the_update_running(plane):
    await plane.run(member("web", 1, replicas=2))
    slow = member("web", 2, replicas=2, update={"parallelism": 1, "delay": {"seconds": 20}})
    result = await plane.finish(await plane.begin_update(slow, timeout_seconds=3))
    assert "not converged after 3 s" == result.failures[0].delay
    assert services.update_in_progress(plane.service())


@pytest.mark.parametrize("is_early", [False, True])
async def test_update_that_another_client_replaces_has_not_succeeded(plane, is_early):
    await plane.run(member("web", 1))
    await plane.apply(member("web", 2))
    own = plane.service()
    if is_early:
        await plane.apply(member("web", 3))
    operation = await plane.begin_wait(Deployment.UPDATE, service=own)
    await plane.apply(member("web", 3))
    result = await plane.finish(operation)
    assert Deployment.FAILED == result.state
    assert result.cause.endswith("changed web")


async def test_update_that_has_rolled_itself_back_before_the_wait_has_failed(plane):
    await plane.run(member("web", 1))
    plane.broken.add(("web", 2))
    operation = await plane.begin_update(member("web", 2, update={"failure_action": "ROLLBACK"}))
    assert "update failed and was rolled back" in (await plane.finish(operation)).cause


async def test_scaling_down_waits_until_the_replicas_have_exited(plane):
    await plane.run(member("web", 1))
    plane.ignore_stop("web")
    operation = await plane.begin_update(member("web", 1, replicas=0), Deployment.SCALE)
    assert Deployment.RUNNING == (await plane.finish(operation, 20)).state
    plane.ignores_stop.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(operation)).state


async def test_pause_from_which_the_service_has_recovered_fails_no_later_command(plane):
    await plane.run(member("web", 1))
    operation = await plane.begin_update(member("web", 2))
    await plane.crash(plane.service())
    assert Deployment.FAILED == (await plane.finish(operation)).state
    await plane.wait(70)
    assert (
        Deployment.SUCCEEDED == (await plane.finish(await plane.begin_wait(Deployment.NONE))).state
    )
    result = await plane.run(member("web", 2))
    assert (Deployment.SUCCEEDED, Deployment.NONE) == (result.state, result.members[0].change)


async def test_deployment_leaves_a_service_alone_that_works_again_after_a_failed_restart(plane):
    await plane.run(member("db", 1, replicas=1), member("web", 1))
    db = plane.service("db")
    restart = await plane.begin_operation(Deployment.RESTART, service_ids=[db.id])
    await plane.settle()
    await plane.crash(db)
    assert Deployment.FAILED == (await plane.finish(restart)).state
    await plane.wait(20)
    before = plane.running(db)
    result = await plane.run(member("db", 1, replicas=1), member("web", 2))
    assert (Deployment.SUCCEEDED, before) == (result.state, plane.running(db))


@pytest.mark.parametrize("state", [State.PREPARING, State.RUNNING])
async def test_crash_that_the_agent_handled_without_a_manager_fails_the_update(plane, state):
    await plane.run(member("web", 1))
    operation = await plane.begin_update(member("web", 2))
    await plane.start_leader()
    await plane.connect("a")
    status = api.TaskStatus(state=state)
    conditions.set_local_restarts(status, 1)
    await plane.send(plane.agents["a"], plane.running(plane.service())[0], status)
    assert "update paused" in (await plane.finish(operation)).cause


async def start_a_release_that_never_becomes_ready(plane):
    await plane.run(member("web", 1))
    usual = plane.behaviour
    plane.behaviour = lambda task: State.STARTING if version_of(task.spec) == 2 else usual(task)
    await plane.apply(member("web", 2))
    await plane.wait(10)


async def test_release_that_never_became_ready_is_no_rollback_target(plane):
    await start_a_release_that_never_becomes_ready(plane)
    await plane.apply(member("web", 3))
    await plane.wait(30)
    service = plane.service()
    target = (await plane.history(service.spec.annotations.name)).rollback
    assert (1, 1) == (target.number, version_of(service.previous_spec.task))


async def test_failed_change_skips_a_release_that_never_became_ready(plane):
    await start_a_release_that_never_becomes_ready(plane)
    service, deployment = plane.service(), Deployment()
    request = StartOperationRequest(
        service_ids=[service.id], spec_version=service.spec_version.index, spec=member("web", 3)
    )
    program_changes.plan(plane.store.view(), request, deployment, plane.clock.now())
    assert 1 == deployment.checkpoint.revision


@pytest.mark.parametrize(
    ("failure", "expected"),
    [(Run.FAILED, "failed"), (Run.CANCELLED, "scheduled"), (Run.SUCCEEDED, "scheduled")],
)
async def test_deployment_keeps_the_result_of_the_last_scheduled_run(plane, failure, expected):
    await plane.run(migration(1), report(1))
    await plane.change(
        plane.service("report"),
        lambda job: job_runs.begin(job, plane.clock.now()) or job_runs.end(job, 0, failure),
    )
    assert Deployment.SUCCEEDED == (await plane.run(migration(1), report(2))).state
    facts = facts_of(plane.store.view(), plane.service("report"), plane.clock.now())
    assert expected == Summary(facts).state
