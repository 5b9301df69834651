"""A release can be deployed while a host is down or full."""

import pytest

from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules.releases import deployments
from tests.unit.manager.control_plane import State
from tests.unit.manager.deployments.stacks import member

PIN = {"swarmd.pin": "true"}
HOTFIX = {"rollback_on_failure": True, "timeout_seconds": 40}


async def lose(plane, name):
    await plane.disconnect(name)
    await plane.wait(20)


@pytest.mark.parametrize("outage", ["down", "drained"])
async def test_unchanged_service_on_an_unavailable_node_is_a_warning(plane, outage):
    await plane.run(member("db", 1, PIN), member("web", 1))
    await plane.connect("b")
    if outage == "down":
        await lose(plane, "a")
    else:
        await plane.change(
            plane.node("a"), lambda node: setattr(node.spec, "availability", "DRAIN")
        )
        await plane.wait(10)
    deployment = await plane.run(member("db", 1, PIN), member("web", 2), **HOTFIX)
    assert (Deployment.SUCCEEDED, [2]) == (deployment.state, plane.versions()[-1:])
    assert "db is unchanged and was not waited for: pinned to" in deployment.warnings[0]


async def test_outage_does_not_excuse_a_service_that_has_never_worked(plane):
    await plane.run(member("web", 1))
    await plane.connect("b")
    await lose(plane, "b")
    plane.broken.add(("new", 1))
    for _ in range(2):
        assert Deployment.FAILED == (await plane.run(member("web", 1), member("new", 1))).state


@pytest.mark.parametrize("ending", ["succeeded", "rolled back", "failed"])
@pytest.mark.parametrize("kind", ["pinned", "start-first", "one per node"])
@pytest.mark.parametrize("image", ["host", "nginx"])
async def test_update_reaches_the_available_replicas(plane, kind, ending, image):
    def web(version):
        result = member(
            "web", version, {} if kind == "one per node" else PIN, replicas=3, image=image
        )
        result.task.placement.max_replicas = int(kind == "one per node")
        if kind == "start-first":
            result.update.order, result.update.parallelism = "START_FIRST", 1
        return result

    await plane.connect("b", "c")
    await plane.run(web(1))
    host = plane.nodes_of(plane.service())[0]
    await lose(plane, host)
    if ending != "succeeded":
        plane.broken.add(("web", 2))
    deployment = await plane.run(web(2), timeout_seconds=40, rollback_on_failure=ending != "failed")
    assert ending == deployments.state_name(deployment), deployment.cause
    assert (ending != "failed") == any("is available again" in item for item in deployment.warnings)
    plane.broken.clear()
    await plane.connect(host)
    await plane.wait(30)
    if ending == "failed":
        assert 1 == plane.versions()[0]
    else:
        assert [2 if ending == "succeeded" else 1] * 3 == plane.versions()


@pytest.mark.parametrize(
    ("image", "error"),
    [
        ("host", "artifact: app: no space left on the disk of /var/lib/apps"),
        ("nginx", "failed to register layer: write /bin/x: no space left on device"),
    ],
)
async def test_task_that_a_full_node_rejects_tries_another(plane, monkeypatch, image, error):
    await plane.connect("b")
    await plane.run(member("web", 1, replicas=2, image=image))
    send = plane.send

    async def send_error(agent, task, status):
        status.err = error if status.state == State.REJECTED else ""
        await send(agent, task, status)

    monkeypatch.setattr(plane, "send", send_error)
    plane.missing.add(("b", "/v2"))
    deployment = await plane.run(member("web", 2, replicas=2, image=image), **HOTFIX)
    assert (Deployment.SUCCEEDED, ["a", "a"]) == (deployment.state, plane.nodes_of(plane.service()))
