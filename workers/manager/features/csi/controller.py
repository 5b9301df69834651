"""Idempotent calls to CSI controller plugins. Failures raise SwarmError."""

from collections.abc import Mapping
from typing import Final

from swarmd import api
from swarmd.api.protos import csi_pb2 as csi
from swarmd.errors import FailedPreconditionError, Status, SwarmError
from swarmd.features.csi import convert
from swarmd.features.csi.driver import Drivers
from swarmd.store import Store

# These statuses guarantee that the plugin did not create the volume.
_DEFINITE_FAILURES: Final = frozenset(
    {
        Status.INVALID_ARGUMENT,
        Status.NOT_FOUND,
        Status.ALREADY_EXISTS,
        Status.RESOURCE_EXHAUSTED,
        Status.OUT_OF_RANGE,
        Status.UNIMPLEMENTED,
    }
)


class Controller:
    """An adapter from store objects to the CSI plugins on this host."""

    def __init__(self, drivers: Drivers, store: Store) -> None:
        self._drivers = drivers
        self._store = store
        self._node_ids: dict[tuple[str, str], str] = {}

    def record_node(self, node: api.Node) -> bool:
        """Cache the node's CSI node IDs and return whether any are new.

        The IDs stay cached after the node stops reporting them.
        """
        reported = {(info.plugin_name, node.id): info.node_id for info in node.description.csi_info}
        changed = not reported.items() <= self._node_ids.items()
        self._node_ids |= reported
        return changed

    async def create(self, volume: api.Volume) -> api.VolumeInfo:
        """Create the volume, or return the existing volume with the same name."""
        driver = self._drivers.get(volume.spec.driver.name)
        capabilities = await driver.get_capabilities()
        if not capabilities.can_create:
            return api.VolumeInfo(volume_id=volume.spec.annotations.name)
        request = csi.CreateVolumeRequest(
            name=volume.spec.annotations.name,
            parameters=volume.spec.driver.options,
            volume_capabilities=[convert.to_capability(volume.spec.access_mode)],
            secrets=self._secrets(volume),
            capacity_range=convert.to_capacity_range(volume.spec.capacity_range),
        )
        topology = convert.to_topology_requirement(volume.spec.AccessibilityRequirements)
        if topology is not None and not capabilities.has_topology:
            raise FailedPreconditionError(
                f"CSI plugin {driver.name} does not support topology, which the volume requires"
            )
        if topology is not None:
            request.accessibility_requirements.CopyFrom(topology)
        response = await driver.call_controller("CreateVolume", request)
        return convert.to_volume_info(response.volume)

    async def publish(self, volume: api.Volume, node_id: str) -> Mapping[str, str]:
        """Attach the volume to a node and return its publish context."""
        driver = self._drivers.get(volume.spec.driver.name)
        if not (await driver.get_capabilities()).can_publish:
            return {}
        csi_node_id = self._node_ids.get((driver.name, node_id))
        if not csi_node_id:
            raise FailedPreconditionError(f"node {node_id} does not report plugin {driver.name}")
        request = csi.ControllerPublishVolumeRequest(
            volume_id=volume.volume_info.volume_id,
            node_id=csi_node_id,
            volume_capability=convert.to_capability(volume.spec.access_mode),
            secrets=self._secrets(volume),
            volume_context=volume.volume_info.volume_context,
        )
        context: Mapping[str, str] = (
            await driver.call_controller("ControllerPublishVolume", request)
        ).publish_context
        return context

    async def unpublish(self, volume: api.Volume, node_id: str) -> None:
        """Detach the volume from a node, which may have been removed from the cluster."""
        driver = self._drivers.get(volume.spec.driver.name)
        if not (await driver.get_capabilities()).can_publish:
            return
        request = csi.ControllerUnpublishVolumeRequest(
            volume_id=volume.volume_info.volume_id,
            node_id=self._node_id_to_detach(driver.name, volume, node_id),
            secrets=self._secrets(volume),
        )
        await driver.call_controller("ControllerUnpublishVolume", request)

    async def delete(self, volume: api.Volume) -> None:
        """Delete the volume and its data."""
        driver = self._drivers.get(volume.spec.driver.name)
        if not (await driver.get_capabilities()).can_create:
            return
        request = csi.DeleteVolumeRequest(
            volume_id=volume.volume_info.volume_id, secrets=self._secrets(volume)
        )
        await driver.call_controller("DeleteVolume", request)

    async def close(self) -> None:
        await self._drivers.close()

    def _node_id_to_detach(self, plugin: str, volume: api.Volume, node_id: str) -> str:
        """Return the CSI node ID, or "" (all nodes) if it is unknown and no other is attached."""
        csi_node_id = self._node_ids.get((plugin, node_id), "")
        if not csi_node_id and len(volume.publish_status) > 1:
            raise FailedPreconditionError(
                f"the ID of node {node_id} in plugin {plugin} is no longer known: the volume can"
                " only be detached once no other node uses it"
            )
        return csi_node_id

    def _secrets(self, volume: api.Volume) -> dict[str, str]:
        return convert.resolve_secrets(volume.spec.secrets, self._store.view().secrets.get)


def is_definite_failure(error: SwarmError) -> bool:
    """Return whether a failed CreateVolume call is known to have created nothing."""
    return error.status in _DEFINITE_FAILURES
