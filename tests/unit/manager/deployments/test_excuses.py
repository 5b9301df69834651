"""An operation is judged by what it changes."""

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member

HOTFIX = {"rollback_on_failure": True, "timeout_seconds": 60}


def files():
    result = member("files", 1)
    result.task.placement.constraints.append("node.labels.disk!=lost")
    return result


async def crash(plane):
    plane.broken.add(("files", 1))
    await plane.wait(20)


async def hang(plane):
    await crash(plane)
    plane.behaviour = lambda task: (
        State.STARTING if task.service_annotations.name == "files" else State.RUNNING
    )


async def strand(plane):
    await plane.change(
        plane.node("a"), lambda node: node.spec.annotations.labels.update(disk="lost")
    )
    await plane.crash(plane.service("files"))
    await plane.wait(20)


@pytest.mark.parametrize("fault", [crash, hang, strand])
@pytest.mark.parametrize("is_needed", [False, True])
async def test_service_that_was_down_matters_only_if_the_hotfix_needs_it(plane, fault, is_needed):
    options = {labels.DEPENDS_ON: "files=healthy"} if is_needed else {}
    await plane.run(files(), member("web", 1, options))
    await fault(plane)
    for version in (2, 3):
        result = await plane.run(files(), member("web", version, options), **HOTFIX)
        if is_needed:
            assert (Deployment.ROLLED_BACK, [1]) == (result.state, plane.versions())
        else:
            assert (Deployment.SUCCEEDED, [version]) == (result.state, plane.versions())
            assert "files is unchanged and was not waited for" in result.warnings[0]


async def test_stopping_an_unchanged_service_does_not_undo_the_hotfix(plane):
    await plane.run(files(), member("web", 1))
    deployment = await plane.begin(files(), member("web", 2), **HOTFIX)
    await plane.apply(stopping.stopped(plane.service("files").spec))
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state


async def test_service_that_goes_down_during_the_deployment_fails_it(plane):
    await plane.run(files(), member("web", 1))
    web = member("web", 2, update={"monitor": {"seconds": 30}})
    deployment = await plane.begin(files(), web)
    await crash(plane)
    assert Deployment.FAILED == (await plane.finish(deployment)).state


async def test_repeating_a_failed_deployment_does_not_make_it_succeed(plane):
    web = member("web", 1)
    web.task.placement.max_replicas = 1
    await plane.run(web)
    web.replicated.replicas = 2
    for _ in range(3):
        assert Deployment.FAILED == (await plane.run(web, timeout_seconds=10)).state


@pytest.mark.parametrize("command", ["deploy", "scale"])
@pytest.mark.parametrize(("failing", "state"), [({2}, "SUCCEEDED"), ({2, 3}, "FAILED")])
async def test_scaling_is_judged_by_the_new_replicas(plane, command, failing, state):
    await plane.run(member("web", 1, replicas=2))
    plane.behaviour = lambda task: State.FAILED if task.slot in failing else State.RUNNING
    await plane.wait(20)
    larger = member("web", 1, replicas=3)
    if command == "deploy":
        result = await plane.run(larger)
    else:
        result = await plane.finish(await plane.begin_update(larger, Deployment.SCALE))
    assert state == Deployment.State.Name(result.state)
    assert ("web.2" in result.warnings[0]) if result.warnings else ("web.3" in result.cause)


async def test_service_that_waits_for_one_that_was_down_is_excused_with_it(plane):
    thumbnails = member("thumbnails", 1, {labels.DEPENDS_ON: "files=healthy"})
    await plane.run(files(), thumbnails, member("web", 1))
    await strand(plane)
    thumbnails.replicated.replicas = 2
    await plane.apply(thumbnails)
    result = await plane.run(files(), thumbnails, member("web", 2), **HOTFIX)
    assert Deployment.SUCCEEDED == result.state
    assert result.warnings[-1].endswith("waits until files is healthy")


async def test_starting_a_stopped_service_does_not_undo_the_deployment(plane):
    await plane.run(member("worker", 1), member("web", 1))
    await plane.apply(stopping.stopped(plane.service("worker").spec))
    deployment = await plane.begin(member("worker", 2), member("web", 2), **HOTFIX)
    await plane.apply(stopping.started(plane.service("worker").spec))
    assert Deployment.SUCCEEDED == (await plane.finish(deployment)).state
    assert ([2], [2]) == (plane.versions(), plane.versions("worker"))


async def test_rollback_does_not_excuse_a_service_that_has_never_run(plane):
    first = member("web", 1)
    first.task.placement.constraints.append("node.labels.disk==ssd")
    await plane.apply(first)
    await plane.wait(120)
    first.annotations.labels["team"] = "shop"
    await plane.apply(first)
    await plane.wait(10)
    result = await plane.run(action=Deployment.ROLLBACK, revision=1, timeout_seconds=30)
    assert Deployment.FAILED == result.state
    assert "cannot start: scheduling constraints not satisfied" in result.cause
