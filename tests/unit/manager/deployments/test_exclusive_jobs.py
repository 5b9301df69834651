"""Migrations and scheduled jobs on nodes that are disconnected."""

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.node_loss_pb2 import RenewLeasesRequest
from swarmd.rules import labels
from swarmd.rules.lifecycle import node_loss, switching
from tests.unit.manager.control_plane import Condition, State
from tests.unit.manager.deployments.stacks import migration, release, report


async def change_node(plane, name, **fields):
    def change(tx):
        node = tx.nodes.copy(name)
        node.MergeFrom(api.Node(**fields))
        tx.nodes.update(node)

    await plane.store.update(change)


async def add_guards(plane):
    await plane.connect("b")
    for name in "ab":
        await change_node(plane, name, description={"engine": {"plugins": [node_loss.JOB_GUARD]}})


async def renew(plane, task, field="task_ids"):
    agent = plane.agents[task.node_id]
    request = RenewLeasesRequest(session_id=agent.session_id, **{field: [task.id]})
    assert not (await plane.dispatcher.node_loss.RenewLeases(request, agent.context)).refusals


def started(plane, name="migrate"):
    return list(filter(tasks.has_started, plane.tasks(plane.service(name))))


async def begin_migration(plane, *, is_job=True, **fields):
    plane.slow.add(("migrate", 2))
    for version in (1, 2):
        job, web = release(version)
        job.task.restart.condition = Condition.ON_FAILURE
        if not is_job:
            job.replicated.replicas = 1
        deployment = await (plane.run if version == 1 else plane.begin)(job, web, **fields)
    (task,) = plane.running(plane.service("migrate"))
    if node_loss.lease_seconds(task):
        await renew(plane, task)
    return deployment, task


@pytest.mark.parametrize("case", ["lease", "released lease", "drained", "no guard", "service"])
async def test_migration_that_completes_in_a_partition_runs_once(plane, case):
    await (plane.connect("b") if case == "no guard" else add_guards(plane))
    deployment, task = await begin_migration(plane, is_job=case != "service")
    if case == "released lease":
        await renew(plane, task, "released_task_ids")
    await plane.disconnect(task.node_id)
    if case == "drained":
        await change_node(plane, task.node_id, spec={"availability": "DRAIN"})
    await plane.wait(200 if case == "no guard" else 40)
    assert "outcome unknown until the node returns" in plane.get(task).status.err
    plane.slow.clear()
    await plane.connect(task.node_id)
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert [task.id] == [other.id for other in started(plane) if other.spec == task.spec]
    assert not len(plane.store.view().leases)


@pytest.mark.parametrize("is_job", [True, False])
async def test_outcome_is_unknown_after_the_lease_until_the_node_reports_success(plane, is_job):
    await add_guards(plane)
    deployment, task = await begin_migration(plane, is_job=is_job)
    await plane.disconnect(task.node_id)
    deployment = await plane.finish(deployment)
    assert Deployment.FAILED == deployment.state
    assert "outcome unknown" in deployment.cause
    await plane.connect(task.node_id)
    await plane.send(plane.agents[task.node_id], task, api.TaskStatus(state=State.COMPLETE))
    await plane.wait(10)
    assert [State.COMPLETE] == [t.status.state for t in started(plane) if t.spec == task.spec]


async def test_rollback_waits_for_the_lease_of_a_disconnected_migration(plane):
    await add_guards(plane)
    deployment, task = await begin_migration(plane, rollback_on_failure=True, timeout_seconds=50)
    await plane.disconnect(task.node_id)
    await plane.wait(60)
    assert Deployment.ROLLING_BACK == plane.get(deployment).state
    assert task.spec == plane.service("migrate").spec.task
    assert Deployment.ROLLED_BACK == (await plane.finish(deployment)).state


async def test_forced_run_waits_until_a_node_without_leases_is_removed(plane):
    await plane.connect("b")
    _, task = await begin_migration(plane)
    await plane.disconnect(task.node_id)
    await plane.apply(switching.forced(plane.service("migrate").spec))
    await plane.wait(200)
    assert task.id == started(plane)[-1].id
    await plane.control.RemoveNode(api.RemoveNodeRequest(node_id=task.node_id, force=True), None)
    await plane.wait(5)
    assert task.job_iteration.index + 1 == started(plane)[-1].job_iteration.index


@pytest.mark.parametrize("overlap", ["skip", "queue", "replace"])
async def test_scheduled_job_continues_elsewhere_after_its_lease(plane, overlap):
    await add_guards(plane)
    spec = report(1)
    spec.annotations.labels[labels.CRON_OVERLAP] = overlap
    spec.task.restart.condition = Condition.ON_FAILURE
    plane.slow.add(("report", 1))
    await plane.run(migration(1), spec)
    await plane.wait(60)
    (task,) = started(plane, "report")
    await renew(plane, task)
    await plane.disconnect(task.node_id)
    await plane.wait(65)
    assert 1 == len(started(plane, "report"))
    await plane.wait(75 if overlap == "skip" else 10)  # That run is not retried.
    assert [1, 2] == [task.job_iteration.index for task in started(plane, "report")][:2]


@pytest.mark.parametrize(
    ("case", "seconds"),
    [
        ("default", 85),
        ("longer", 625),
        ("one node", 0),
        ("only manager", 0),
        ("replace", 0),
        ("batch", 0),
    ],
)
async def test_job_gets_a_lease_only_if_it_needs_one(plane, case, seconds):
    await add_guards(plane)
    spec = migration(1)
    spec.task.placement.constraints.append("node.id==a")
    options = {
        "longer": {"swarmd.node-loss.lease": "10m"},
        "one node": {labels.CRON: "@every 60s"},
        "replace": {"swarmd.node-loss": "replace"},
    }
    spec.annotations.labels.update(options.get(case, {}))
    if case == "only manager":
        await change_node(plane, "a", role="MANAGER")
    if case == "batch":
        spec.replicated_job.total_completions = 2
    await plane.apply(spec)
    await plane.wait(65)
    assert {seconds} == set(map(node_loss.lease_seconds, started(plane)))
