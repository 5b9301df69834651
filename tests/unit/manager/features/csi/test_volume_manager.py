"""Tests for the volume manager against a real CSI plugin."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import ResourceExhaustedError
from tests.support.objects import builders
from tests.unit.manager.features.csi.cluster import (
    Cluster,
    Scope,
    Sharing,
    State,
    cluster,
    node,
    task,
    volume,
)

ACTIVE = api.VolumeSpec.VolumeAvailability.ACTIVE
DRAIN = api.VolumeSpec.VolumeAvailability.DRAIN
SHARED = {"scope": Scope.MULTI_NODE, "sharing": Sharing.ALL, "mount": {}}


@pytest.fixture
async def env(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with cluster(tmp_path) as env:
        yield env


async def test_volume_is_created_from_spec(env: Cluster) -> None:
    secret = builders.secret("password")
    secret.spec.data = b"1234"
    data = volume(
        driver={"name": "dirs", "options": {"speed": "high"}},
        capacity_range={"required_bytes": 1 << 30},
        secrets=[{"key": "pass", "secret": secret.id}],
        AccessibilityRequirements={"requisite": [{"segments": {"zone": "a"}}]},
    )
    await env.add(secret, data)
    async with env.leading():
        await env.wait_created(data)
    created = env.driver.volumes["vol-data"]
    assert {"speed": "high"} == created["parameters"]
    assert {"pass": "1234"} == created["secrets"]
    assert ["a"] == created["zones"]
    current = env.volume(data)
    assert current is not None
    info = current.volume_info
    assert ("vol-data", 1 << 30) == (info.volume_id, info.capacity_bytes)
    assert {"made": "yes"} == dict(info.volume_context)
    assert [{"zone": "a"}] == [dict(topology.segments) for topology in info.accessible_topology]


async def test_volume_is_attached_and_detached_with_task(
    env: Cluster,
) -> None:
    data = volume()
    web = task(data)
    await env.add(node(), data, web)
    async with env.leading():
        await env.wait_states(data, n1=State.PUBLISHED)
        assert ["csi-n1"] == env.attached()
        current = env.volume(data)
        assert current is not None
        assert {"on": "csi-n1"} == dict(current.publish_status[0].publish_context)
        await env.complete(web)
        await env.wait_states(data, n1=State.PENDING_NODE_UNPUBLISH)
        assert ["csi-n1"] == env.attached()  # the node has it mounted
        await env.report_unpublished(data)
        await env.wait_states(data)
        assert [] == env.attached()


@pytest.mark.parametrize(
    ("options", "volume_id", "attached"),
    [({"has_node": False}, "vol-data", ["csi-n1"]), ({"has_controller": False}, "data", [])],
    ids=["controller", "node"],
)
async def test_plugin_may_provide_only_one_service(
    tmp_path: Path, options: dict[str, bool], volume_id: str, attached: list[str]
) -> None:
    data = volume()
    async with cluster(tmp_path, **options) as env:
        await env.add(node(), data, task(data))
        async with env.leading():
            await env.wait_states(data, n1=State.PUBLISHED)
        current = env.volume(data)
        assert current is not None
        assert (volume_id, attached) == (current.volume_info.volume_id, env.attached())


async def test_volume_stays_published_across_task_restart(env: Cluster) -> None:
    data = volume()
    first = task(data)
    await env.add(node(), data, first)
    async with env.leading(linger_seconds=60):
        await env.wait_states(data, n1=State.PUBLISHED)
        await env.complete(first)
        await env.add(task(data))
        await env.add(other := volume("other"))
        await env.wait_created(other)  # time has passed
        assert {"n1": State.PUBLISHED} == env.states(data)
        assert 1 == env.driver.calls.count("ControllerPublishVolume")


async def test_single_node_volume_waits_for_release(env: Cluster) -> None:
    data = volume()
    first, second = task(data), task(data, on="n2")
    await env.add(node(), node("n2"), data, first)
    async with env.leading():
        await env.wait_states(data, n1=State.PUBLISHED)
        await env.complete(first)
        await env.add(second)
        await env.wait_states(data, n1=State.PENDING_NODE_UNPUBLISH, n2=State.PENDING_PUBLISH)
        await env.report_unpublished(data)
        await env.wait_states(data, n2=State.PUBLISHED)
        assert ["csi-n2"] == env.attached()


async def test_publish_failure_does_not_block_other_nodes(
    env: Cluster,
) -> None:
    data = volume(access_mode=SHARED)
    without_plugin = builders.node("n2")
    without_plugin.id = "n2"
    nodes = [node(), without_plugin, node("n3")]
    await env.add(*nodes, data, *(task(data, on=host.id) for host in nodes))
    async with env.leading():
        await env.wait(lambda: ["csi-n1", "csi-n3"] == env.attached())
        await env.wait(lambda: env.states(data).get("n2") == State.PENDING_PUBLISH)
        late = env.volume(data)
        assert late is not None
        await env.wait(lambda: "node n2 does not report plugin dirs" in str(env.volume(data)))
        await env.edit(
            without_plugin,
            lambda copy: copy.description.csi_info.add(plugin_name="dirs", node_id="csi-n2"),
        )
        await env.wait(lambda: env.states(data)["n2"] == State.PUBLISHED)


async def test_failures_are_recorded_and_retried(env: Cluster) -> None:
    data = volume()
    await env.add(node(), data, task(data))
    env.driver.set_faults(CreateVolume={"fails": "RESOURCE_EXHAUSTED"})
    async with env.leading():
        await env.wait(lambda: bool(env.failure(data)))
        assert (
            "error creating volume: CSI plugin dirs refused CreateVolume: injected failure"
            == env.failure(data)
        )
        env.driver.set_faults(ControllerPublishVolume={"fails": "INTERNAL"})
        await env.wait(lambda: bool(env.states(data)) and bool(env.message(data)))
        assert "" == env.failure(data)
        env.driver.set_faults()
        await env.wait_states(data, n1=State.PUBLISHED)
        assert "" == env.message(data)


async def test_removed_volume_is_deleted(env: Cluster) -> None:
    data = volume()
    await env.add(data)
    async with env.leading():
        await env.wait_created(data)
        env.driver.set_faults(DeleteVolume={"fails": "UNAVAILABLE"})
        await env.edit(data, lambda copy: setattr(copy, "pending_delete", True))
        await env.wait(lambda: "error deleting volume" in env.failure(data))
        env.driver.set_faults()
        await env.wait_deleted(data)
    assert {} == env.driver.volumes


async def test_volume_that_failed_to_create_can_be_removed(env: Cluster) -> None:
    data = volume()
    env.driver.set_faults(CreateVolume={"fails": "INVALID_ARGUMENT"})
    await env.add(data)
    async with env.leading():
        await env.wait(lambda: bool(env.failure(data)))
        await env.edit(data, lambda copy: setattr(copy, "pending_delete", True))
        await env.wait_deleted(data)


async def test_removed_node_releases_volume(env: Cluster) -> None:
    data, first = volume(), node()
    web = task(data)
    await env.add(first, node("n2"), data, web)
    async with env.leading():
        await env.wait_states(data, n1=State.PUBLISHED)
        await env.complete(web)
        await env.remove(first)
        await env.wait_states(data)
    assert [] == env.attached()


async def test_new_leader_detaches_unknown_last_node(
    env: Cluster,
) -> None:
    data, first = volume(), node()
    web = task(data)
    await env.add(first, data, web)
    async with env.leading():
        await env.wait_states(data, n1=State.PUBLISHED)
    await env.remove(first)
    await env.remove(web)
    async with env.leading():
        await env.wait_states(data)
    assert [] == env.attached()


@pytest.mark.parametrize(
    "method",
    ["CreateVolume", "ControllerPublishVolume", "ControllerUnpublishVolume", "DeleteVolume"],
)
async def test_new_leader_resumes_interrupted_call(env: Cluster, method: str) -> None:
    data = volume()
    web = task(data)
    await env.add(node(), data, web)

    async def run_lifecycle() -> None:
        await env.wait_states(data, n1=State.PUBLISHED)
        await env.complete(web)
        await env.wait_states(data, n1=State.PENDING_NODE_UNPUBLISH)
        await env.report_unpublished(data)
        await env.wait_states(data)
        await env.edit(data, lambda copy: setattr(copy, "pending_delete", True))
        await env.wait_deleted(data)

    env.driver.set_faults(**{method: {"hangs": 60}})
    lifecycle = asyncio.create_task(run_lifecycle())
    async with env.leading():
        await env.wait(lambda: method in env.driver.calls)
    env.driver.set_faults()
    async with env.leading():
        await lifecycle
    assert {} == env.driver.volumes


async def test_manager_reconnects_to_restarted_plugin(env: Cluster, tmp_path: Path) -> None:
    data = volume()
    async with env.leading():
        await env.driver.__aexit__()
        await env.add(data)
        await env.wait(lambda: bool(env.failure(data)))
        assert f"CSI plugin dirs is unavailable at {tmp_path}/csi.sock" in env.failure(data)
        async with env.driver:
            await env.wait_created(data)


async def test_failed_store_write_is_retried(env: Cluster) -> None:
    data = volume()
    await env.add(data)
    disk = env.store._backend
    commit = disk.commit

    async def full(*_: object) -> None:
        raise ResourceExhaustedError("the disk is full")

    disk.commit = full  # type: ignore[method-assign]
    async with env.leading():
        await env.wait(lambda: env.driver.calls.count("CreateVolume") > 1)
        disk.commit = commit  # type: ignore[method-assign]
        await env.wait_created(data)


async def test_unknown_plugin_is_reported(env: Cluster) -> None:
    data = volume(driver={"name": "ebs"})
    await env.add(data)
    async with env.leading():
        await env.wait(lambda: bool(env.failure(data)))
    assert "no CSI plugin ebs on this host: start swarmd with --csi-plugin ebs=" in env.failure(
        data
    )
    assert "(known: dirs)" in env.failure(data)
