"""A client for the Node service of a CSI plugin. All calls are idempotent."""

import asyncio
import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api.protos import csi_pb2 as csi
from swarmd.features.csi import convert
from swarmd.features.csi.driver import Driver

_INFO_TIMEOUT: Final = 3.0  # Short, because node registration waits for this call.
_PRIVATE_MODE: Final = 0o700


class NodePlugin:
    """A plugin that mounts volumes under `directory`. Methods raise SwarmError or OSError."""

    def __init__(self, driver: Driver, directory: Path) -> None:
        self._driver = driver
        self._directory = directory

    @property
    def name(self) -> str:
        return self._driver.name

    def path(self, volume_id: str) -> Path:
        """Return the directory or block device at which the volume is published."""
        return self._directory / "published" / volume_id

    async def info(self) -> api.NodeCSIInfo:
        """Return the plugin's ID, volume limit and topology for this node."""
        request = csi.NodeGetInfoRequest()
        return convert.to_node_info(
            self.name, await self._driver.call_node("NodeGetInfo", request, _INFO_TIMEOUT)
        )

    async def publish(self, volume: api.VolumeAssignment, secrets: Mapping[str, str]) -> None:
        """Stage the volume if required, and mount it at `path()`."""
        staged = await self._stage(volume, secrets)
        target = self.path(volume.id)
        await asyncio.to_thread(target.parent.mkdir, _PRIVATE_MODE, parents=True, exist_ok=True)
        request = csi.NodePublishVolumeRequest(
            volume_id=volume.volume_id,
            publish_context=volume.publish_context,
            staging_target_path=staged,
            target_path=str(target),
            volume_capability=convert.to_capability(volume.access_mode),
            readonly=volume.access_mode.sharing == api.VolumeAccessMode.Sharing.READ_ONLY,
            secrets=secrets,
            volume_context=volume.volume_context,
        )
        await self._driver.call_node("NodePublishVolume", request)

    async def unpublish(self, volume: api.VolumeAssignment) -> None:
        """Unmount and unstage the volume. It is not an error if it is not mounted."""
        target = self.path(volume.id)
        request = csi.NodeUnpublishVolumeRequest(
            volume_id=volume.volume_id, target_path=str(target)
        )
        await self._driver.call_node("NodeUnpublishVolume", request)
        await asyncio.to_thread(_remove_empty, target)
        if await self._driver.supports_staging():
            staged = self._staging_path(volume)
            unstage = csi.NodeUnstageVolumeRequest(
                volume_id=volume.volume_id, staging_target_path=str(staged)
            )
            await self._driver.call_node("NodeUnstageVolume", unstage)
            await asyncio.to_thread(_remove_empty, staged)

    async def _stage(self, volume: api.VolumeAssignment, secrets: Mapping[str, str]) -> str:
        """Stage the volume and return its path, or an empty string if staging is unsupported."""
        if not await self._driver.supports_staging():
            return ""
        staged = self._staging_path(volume)
        with contextlib.suppress(FileExistsError):  # exist_ok would stat a mount that may hang.
            await asyncio.to_thread(os.makedirs, staged, _PRIVATE_MODE)
        request = csi.NodeStageVolumeRequest(
            volume_id=volume.volume_id,
            publish_context=volume.publish_context,
            staging_target_path=str(staged),
            volume_capability=convert.to_capability(volume.access_mode),
            secrets=secrets,
            volume_context=volume.volume_context,
        )
        await self._driver.call_node("NodeStageVolume", request)
        return str(staged)

    def _staging_path(self, volume: api.VolumeAssignment) -> Path:
        return self._directory / "staged" / volume.id


def _remove_empty(path: Path) -> None:
    """Remove a leftover mount point without ever deleting its contents."""
    with contextlib.suppress(OSError):  # Already removed, or not empty.
        path.rmdir()
