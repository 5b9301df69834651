"""A new task that crashes after its monitor period."""

import pytest

from swarmd.api import nodes, services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member, migration, report


@pytest.mark.parametrize(
    ("crashes", "state", "version"), [(1, Deployment.SUCCEEDED, 2), (3, Deployment.ROLLED_BACK, 1)]
)
async def test_outcome_waits_until_the_replica_is_stable_or_failing(plane, crashes, state, version):
    await plane.run(migration(1), member("worker", 1, replicas=1))
    plane.slow.add(("migrate", 2))
    specs = migration(2), member("worker", 2, replicas=1)
    deployment = await plane.begin(*specs, rollback_on_failure=True)
    await plane.wait(20)
    await plane.crash(plane.service("worker"))
    plane.slow.clear()
    await plane.report(plane.running(plane.service("migrate"))[0], State.COMPLETE)
    for _ in range(crashes - 1):
        await plane.wait(20)
        await plane.crash(plane.service("worker"))
    assert state == (await plane.finish(deployment)).state
    assert [version] == plane.versions("worker")


async def keep_crashing(plane, uptime, seconds):
    for _ in range(seconds):
        await plane.wait(1)
        for task in plane.running(plane.service()):
            if plane.clock.now() - tasks.since(task) >= uptime:
                await plane.report(task, State.FAILED)


@pytest.mark.parametrize(("first_run", "restored"), [(0, 1), (120, 2)])
async def test_release_that_has_only_crashed_is_not_restored(plane, first_run, restored):
    await plane.run(member("web", 1, replicas=1))
    assert Deployment.SUCCEEDED == (await plane.run(member("web", 2, replicas=1))).state
    await plane.wait(first_run)
    await keep_crashing(plane, 7, 40)
    await plane.begin_operation(Deployment.RESTART, service_ids=[plane.service().id])
    await keep_crashing(plane, 7, 60)
    plane.broken.add(("web", 3))
    await plane.run(member("web", 3, replicas=1), rollback_on_failure=True)
    assert [restored] == plane.versions()
    assert (await plane.history("web")).revisions[1].failed == (restored == 1)
    assert ((await plane.outcomes())[2] == "failed") == (restored == 1)


@pytest.mark.parametrize(("uptime", "state"), [(7, Deployment.FAILED), (99, Deployment.SUCCEEDED)])
async def test_restart_of_a_crashing_program_has_to_outlast_its_crashes(plane, uptime, state):
    spec = member("web", 1, {labels.STARTED_BY: "root:/"}, replicas=1)
    spec.update.monitor.FromSeconds(2)
    await plane.run(spec)
    await keep_crashing(plane, 7, 30)
    restart = await plane.begin_operation(Deployment.RESTART, service_ids=[plane.service().id])
    await keep_crashing(plane, uptime, 60)
    assert state == plane.get(restart).state


async def test_failed_run_does_not_make_a_rollback_skip_its_release(plane):
    plane.broken.update({("report", 2), ("report", 3)})
    for version in (1, 2, 3):
        await plane.run(migration(1), report(version))
        await plane.wait(65)
    history = await plane.history("report")
    assert 2 == history.rollback.number


async def test_failed_deployment_keeps_the_release_of_a_job_whose_run_has_failed(plane):
    plane.broken.update({("report", 2), ("web", 2)})
    for version in (1, 2):
        await plane.run(migration(1), member("web", 1), report(version))
        await plane.wait(65)
    before = plane.service("report").spec.task
    await plane.run(migration(1), member("web", 2), report(2), rollback_on_failure=True)
    assert before == plane.service("report").spec.task


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize("crashes", [False, True])
async def test_outcome_waits_for_an_agent_that_has_exited(plane, is_new, crashes):
    if not is_new:
        await plane.run(member("web", 1, replicas=1))
    deployment = await plane.begin(member("web", 2, replicas=1))
    await plane.settle()
    (task,) = plane.running(plane.service())
    await plane.agents.pop("a").session.aclose()
    for _ in range(10):
        await plane.advance(1)
    assert Deployment.RUNNING == plane.get(deployment).state
    assert not services.update_completed(plane.service())

    await plane.connect("a")
    if crashes:
        plane.broken.add(("web", 2))
        await plane.report(task, State.FAILED)
    expected = Deployment.FAILED if crashes else Deployment.SUCCEEDED
    assert expected == (await plane.finish(deployment)).state


async def test_node_stays_ready_if_its_agent_reconnects_at_once(plane):
    await plane.begin(member("web", 1, replicas=1))
    await plane.settle()
    agent = plane.agents["a"]
    await agent.session.aclose()
    await agent.register(agent.session_id)
    await plane.wait(5)
    assert nodes.is_ready(plane.node("a"))
