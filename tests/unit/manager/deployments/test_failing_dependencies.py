"""A failing dependency holds back only the services that need it healthy or completed."""

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member


def chain(version, condition="started"):
    return (
        member("exporter", version),
        member("web", version, {labels.DEPENDS_ON: f"exporter={condition}"}, replicas=2),
        member("queue", version, {labels.DEPENDS_ON: "web"}),
    )


def behave(plane, **states):
    plane.behaviour = lambda task: states.get(task.service_annotations.name, State.RUNNING)


@pytest.mark.parametrize("is_update", [False, True])
@pytest.mark.parametrize("failure", [State.REJECTED, State.FAILED])
async def test_slow_dependents_of_a_broken_service_start(plane, failure, is_update):
    if is_update:
        await plane.run(*chain(1))
    behave(plane, exporter=failure, web=State.READY)
    deployment = await plane.begin(*chain(2))
    await plane.wait(40)
    behave(plane, exporter=failure)
    ended = await plane.finish(deployment)
    assert ([2, 2], [2]) == (plane.versions("web"), plane.versions("queue"))
    assert Deployment.FAILED == ended.state
    assert ["exporter"] == [item.service for item in ended.failures]


@pytest.mark.parametrize("is_update", [False, True])
async def test_services_behind_an_unmet_condition_do_not_delay_the_failure(plane, is_update):
    if is_update:
        await plane.run(*chain(1, "healthy"))
    behave(plane, exporter=State.REJECTED)
    assert Deployment.FAILED == (await plane.run(*chain(2, "healthy"))).state
    assert 2 not in plane.versions("web") + plane.versions("queue")
