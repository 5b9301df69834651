"""A removal finishes on the leader, and never takes a later deployment with it."""

import pytest

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import labels
from swarmd.rules.lifecycle import switching
from tests.unit.manager.common.history.releases import client, spec
from tests.unit.manager.deployments.stacks import member, with_secret


def shop(version=1):
    return member("db", 1), member("web", version, {labels.DEPENDS_ON: "db=started"})


def remaining(plane):
    tx = plane.store.view()
    return sorted(item.spec.annotations.name for item in (*tx.services.find(), *tx.secrets.find()))


@pytest.fixture(autouse=True)
async def secret(plane):
    """Deploy a stack with a secret, whose `web` does not exit until a test lets it."""
    annotations = {"name": "key", "labels": {labels.STACK: "shop"}}
    request = api.CreateSecretRequest(spec={"annotations": annotations, "data": b"one"})
    await plane.run(*shop())
    plane.ignore_stop("web")
    return (await plane.control.CreateSecret(request, client())).secret


async def test_removal_keeps_its_order_across_a_leader_change_and_a_repetition(plane):
    removals = [await plane.begin_removal(), await plane.begin_removal()]
    await plane.start_leader()
    await plane.connect("a")
    await plane.apply(switching.forced(plane.service("db").spec))
    await plane.wait(20)
    assert ["db", "key"] == remaining(plane)
    plane.ignores_stop.clear()
    assert [Deployment.SUCCEEDED] * 2 == [(await plane.finish(item)).state for item in removals]
    tx = plane.store.view()
    assert [] == [*remaining(plane), *tx.stack_histories.find(), *tx.revisions.find()]


@pytest.mark.parametrize(
    ("fields", "state"),
    [({"detached": True}, Deployment.SUCCEEDED), ({"timeout_seconds": 5}, Deployment.FAILED)],
)
async def test_removal_that_does_not_wait_still_removes_everything(plane, fields, state):
    assert state == (await plane.finish(await plane.begin_removal(**fields))).state
    assert [] == remaining(plane)


async def test_deployment_waits_for_a_removal(plane):
    removal = await plane.begin_removal()
    assert removal.id == (await plane.send_request(plane.request(specs=shop(2)))).other.id


@pytest.mark.parametrize("deployed", [shop()[:1], shop()[1:], [member("db", 2)]])
async def test_removal_gives_way_to_a_docker_client(plane, deployed):
    removal = await plane.begin_removal()
    await plane.apply(*deployed)
    plane.ignores_stop.clear()
    assert "another client has deployed" in (await plane.finish(removal)).cause
    assert {"db", "key", deployed[0].annotations.name} == set(remaining(plane))


async def test_removal_ends_the_deployment_that_has_the_lock(plane):
    deployment = await plane.begin(*shop(2), rollback_on_failure=True)
    removal = await plane.begin_removal()
    plane.ignores_stop.clear()
    assert Deployment.SUCCEEDED == (await plane.finish(removal)).state
    assert (Deployment.FAILED, []) == (plane.get(deployment).state, remaining(plane))


async def test_secret_that_another_service_uses_fails_the_removal(plane, secret):
    await plane.apply(with_secret(spec("other"), secret))
    result = await plane.finish(await plane.begin_removal(detached=True))
    assert result.cause.startswith("failed to remove secret key: ")
    assert (Deployment.FAILED, ["key", "other"]) == (result.state, remaining(plane))


async def test_deployment_that_a_removal_has_overtaken_is_prepared_again(plane, secret):
    request = plane.request(specs=[with_secret(member("web", 2), secret)])
    removal = await plane.finish(await plane.begin_removal(detached=True))
    assert removal.id == (await plane.send_request(request)).other.id
