"""A scheduled run that has not started gets the spec of a later update or rollback."""

import pytest

from swarmd.api import services
from swarmd.rules import labels
from tests.unit.manager.common.history.releases import client, spec, version_of
from tests.unit.manager.control_plane import State

every_mode = pytest.mark.parametrize("mode", ["replicated_job", "global_job"])


def job(name, version, mode="replicated_job"):
    result = spec(name, version, stack="shop")
    result.task.restart.condition = "NONE"
    getattr(result, mode).SetInParent()
    if mode == "replicated_job":
        result.replicated_job.total_completions = result.replicated_job.max_concurrent = 1
    if name == "report":
        result.annotations.labels[labels.CRON] = "@every 60s"
        result.annotations.labels[labels.DEPENDS_ON] = "migrate=completed"
    return result


async def deploy(plane, version, mode):
    context = client(token=str(version), deploys_stack=True)
    await plane.apply(job("migrate", version), context)
    await plane.apply(job("report", version, mode), context)


@every_mode
@pytest.mark.parametrize("successor", [1, 3], ids=["rollback", "update"])
async def test_waiting_run_of_a_failed_release_never_starts(plane, mode, successor):
    started = []

    def behaviour(task):
        version = version_of(task.spec)
        if task.service_annotations.name == "report":
            started.append(version)
        return State.FAILED if version == 2 else State.COMPLETE

    plane.behaviour = behaviour
    await deploy(plane, 1, mode)
    # Only a run that waits for something other than a migration cannot use the previous release.
    context, report = client(token=str(2), deploys_stack=True), job("report", 2, mode)
    report.annotations.labels[labels.DEPENDS_ON] = "migrate=healthy"
    await plane.apply(job("migrate", 2), context)
    await plane.apply(report, context)
    await plane.wait(65)
    assert [State.READY] == [task.desired_state for task in plane.tasks(plane.service("report"))]
    if successor == 1:
        await plane.restore_stack()
    else:
        report.task.container.dir = "/v3"
        await plane.apply(report)
        await plane.apply(job("migrate", 3))
    assert [successor] == started
    assert 1 == services.job_iteration(plane.service("report"))


@every_mode
async def test_run_that_has_started_finishes_with_its_spec(plane, mode):
    plane.behaviour = lambda _: State.COMPLETE
    await deploy(plane, 1, mode)
    plane.behaviour = lambda _: State.RUNNING
    await plane.wait(65)
    (task,) = plane.running(plane.service("report"))
    await plane.apply(job("report", 2, mode))
    assert [task] == plane.running(plane.service("report"))


async def test_run_without_a_node_gets_corrected_constraints(plane):
    plane.behaviour = lambda _: State.RUNNING
    report = job("report", 1)
    del report.annotations.labels[labels.DEPENDS_ON]
    report.task.placement.constraints.append("node.hostname==missing")
    await plane.apply(report)
    await plane.wait(65)
    assert [State.PENDING] == [task.status.state for task in plane.tasks(plane.service("report"))]
    report.task.ClearField("placement")
    await plane.apply(report)
    assert 1 == len(plane.running(plane.service("report")))
