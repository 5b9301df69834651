"""Tests for the CSI plugin client and message conversions."""

import asyncio
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api.protos import csi_pb2 as csi
from swarmd.errors import Status, UnavailableError
from swarmd.features.csi import convert
from swarmd.features.csi.driver import ControllerCapabilities, Driver, DriverError, Drivers
from tests.fakes.csi_driver import CsiDriver

Scope = api.VolumeAccessMode.Scope
Sharing = api.VolumeAccessMode.Sharing
Mode = csi.VolumeCapability.AccessMode.Mode


async def test_capabilities_are_cached(tmp_path: Path) -> None:
    driver = Driver("d", tmp_path / "s")
    async with CsiDriver(tmp_path, tmp_path / "s", stages=False) as plugin:
        assert (
            ControllerCapabilities(can_create=True, can_publish=True, has_topology=True)
            == await driver.get_capabilities()
        )
        assert not await driver.supports_staging()
        await driver.get_capabilities()
        assert 2 == plugin.calls.count("Probe")  # for each of the two services
    await driver.close()


async def test_capabilities_are_refreshed_after_plugin_restart(tmp_path: Path) -> None:
    driver = Driver("d", tmp_path / "s")
    async with CsiDriver(tmp_path, tmp_path / "s", stages=False):
        assert not await driver.supports_staging()
    with pytest.raises(UnavailableError, match=f"CSI plugin d is unavailable at {tmp_path}/s"):
        await driver.call_node("NodeGetInfo", csi.NodeGetInfoRequest())
    async with CsiDriver(tmp_path, tmp_path / "s", stages=True):
        assert await driver.supports_staging()
    await driver.close()


async def test_call_fails_if_another_one_closes_the_connection(tmp_path: Path) -> None:
    """The caller must get an error to retry, because a cancellation would end its task."""
    driver = Driver("d", tmp_path / "s")
    async with CsiDriver(tmp_path, tmp_path / "s") as plugin:
        plugin.set_faults(NodeGetInfo={"hangs": 60}, Probe={"fails": "UNAVAILABLE"})
        waiting = asyncio.create_task(driver.call_node("NodeGetInfo", csi.NodeGetInfoRequest()))
        with pytest.raises(UnavailableError):
            await driver.supports_staging()
        await asyncio.wait([waiting])
        assert not waiting.cancelled()
        with pytest.raises(UnavailableError, match="CSI plugin d is unavailable at"):
            await waiting


async def test_call_can_be_cancelled(tmp_path: Path) -> None:
    driver = Driver("d", tmp_path / "s")
    async with CsiDriver(tmp_path, tmp_path / "s") as plugin:
        plugin.set_faults(NodeGetInfo={"hangs": 60})
        waiting = asyncio.create_task(driver.call_node("NodeGetInfo", csi.NodeGetInfoRequest()))
        await driver.supports_staging()
        waiting.cancel()
        await asyncio.wait([waiting])
        assert waiting.cancelled()
    await driver.close()


async def test_errors_include_plugin_message_and_status(tmp_path: Path) -> None:
    driver = Driver("d", tmp_path / "s")
    async with CsiDriver(tmp_path, tmp_path / "s") as plugin:
        plugin.set_faults(DeleteVolume={"fails": "OUT_OF_RANGE"})
        with pytest.raises(DriverError, match="plugin d refused DeleteVolume: injected") as caught:
            await driver.call_controller("DeleteVolume", csi.DeleteVolumeRequest(volume_id="v"))
        assert Status.OUT_OF_RANGE == caught.value.status
        plugin.set_faults(NodeGetInfo={"hangs": 5})
        with pytest.raises(DriverError, match=r"did not respond to NodeGetInfo within 0\.1 s"):
            await driver.call_node("NodeGetInfo", csi.NodeGetInfoRequest(), 0.1)
    await driver.close()


def test_unknown_plugin_error_lists_known_plugins() -> None:
    with pytest.raises(UnavailableError, match=r"no CSI plugin x .* \(known: a, b\)"):
        Drivers(["a=/a.sock", "b=/b.sock"]).get("x")


@pytest.mark.parametrize(
    ("scope", "sharing", "mode"),
    [
        (Scope.SINGLE_NODE, Sharing.NONE, Mode.SINGLE_NODE_WRITER),
        (Scope.SINGLE_NODE, Sharing.READ_ONLY, Mode.SINGLE_NODE_READER_ONLY),
        (Scope.SINGLE_NODE, Sharing.ONE_WRITER, Mode.SINGLE_NODE_WRITER),
        (Scope.SINGLE_NODE, Sharing.ALL, Mode.SINGLE_NODE_WRITER),
        (Scope.MULTI_NODE, Sharing.NONE, Mode.MULTI_NODE_SINGLE_WRITER),
        (Scope.MULTI_NODE, Sharing.READ_ONLY, Mode.MULTI_NODE_READER_ONLY),
        (Scope.MULTI_NODE, Sharing.ONE_WRITER, Mode.MULTI_NODE_SINGLE_WRITER),
        (Scope.MULTI_NODE, Sharing.ALL, Mode.MULTI_NODE_MULTI_WRITER),
    ],
)
def test_scope_and_sharing_map_to_access_mode(scope: int, sharing: int, mode: int) -> None:
    access_mode = api.VolumeAccessMode(scope=scope, sharing=sharing, mount={"fs_type": "ext4"})
    capability = convert.to_capability(access_mode)
    assert (mode, "ext4") == (capability.access_mode.mode, capability.mount.fs_type)


def test_block_access_type() -> None:
    assert "block" == convert.to_capability(api.VolumeAccessMode(block={})).WhichOneof(
        "access_type"
    )


def test_empty_requirements_are_omitted() -> None:
    assert convert.to_capacity_range(api.CapacityRange()) is None
    assert convert.to_topology_requirement(api.TopologyRequirement()) is None
