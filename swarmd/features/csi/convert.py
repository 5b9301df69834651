"""Conversions between SwarmKit volume messages and CSI messages."""

from collections.abc import Callable, Iterable
from typing import Final

from swarmd import api
from swarmd.api.protos import csi_pb2 as csi
from swarmd.errors import FailedPreconditionError

_Scope: Final = api.VolumeAccessMode.Scope
_Sharing: Final = api.VolumeAccessMode.Sharing
_Mode: Final = csi.VolumeCapability.AccessMode.Mode
_MODES: Final = {
    (_Scope.SINGLE_NODE, _Sharing.NONE): _Mode.SINGLE_NODE_WRITER,
    (_Scope.SINGLE_NODE, _Sharing.READ_ONLY): _Mode.SINGLE_NODE_READER_ONLY,
    (_Scope.SINGLE_NODE, _Sharing.ONE_WRITER): _Mode.SINGLE_NODE_WRITER,
    (_Scope.SINGLE_NODE, _Sharing.ALL): _Mode.SINGLE_NODE_WRITER,
    # Use the weakest access mode. SwarmKit sends no mode at all, which plugins reject.
    (_Scope.MULTI_NODE, _Sharing.NONE): _Mode.MULTI_NODE_SINGLE_WRITER,
    (_Scope.MULTI_NODE, _Sharing.READ_ONLY): _Mode.MULTI_NODE_READER_ONLY,
    (_Scope.MULTI_NODE, _Sharing.ONE_WRITER): _Mode.MULTI_NODE_SINGLE_WRITER,
    (_Scope.MULTI_NODE, _Sharing.ALL): _Mode.MULTI_NODE_MULTI_WRITER,
}


def to_capability(mode: api.VolumeAccessMode) -> csi.VolumeCapability:
    """Convert a volume's access mode to a CSI capability."""
    capability = csi.VolumeCapability(
        access_mode=csi.VolumeCapability.AccessMode(
            mode=_MODES.get((mode.scope, mode.sharing), _Mode.UNKNOWN)
        )
    )
    if mode.HasField("block"):
        capability.block.SetInParent()
    else:
        capability.mount.fs_type = mode.mount.fs_type
        capability.mount.mount_flags.extend(mode.mount.mount_flags)
    return capability


def to_capacity_range(capacity: api.CapacityRange) -> csi.CapacityRange | None:
    """Convert a capacity range, or return None if it is unbounded, which CSI cannot express."""
    if not (capacity.required_bytes or capacity.limit_bytes):
        return None
    return csi.CapacityRange(
        required_bytes=capacity.required_bytes, limit_bytes=capacity.limit_bytes
    )


def to_topology_requirement(requirement: api.TopologyRequirement) -> csi.TopologyRequirement | None:
    """Convert a topology requirement, or return None if it is empty."""
    if not (requirement.requisite or requirement.preferred):
        return None
    return csi.TopologyRequirement(
        requisite=[csi.Topology(segments=topology.segments) for topology in requirement.requisite],
        preferred=[csi.Topology(segments=topology.segments) for topology in requirement.preferred],
    )


def to_volume_info(volume: csi.Volume) -> api.VolumeInfo:
    """Convert a newly created CSI volume to its stored form."""
    return api.VolumeInfo(
        capacity_bytes=volume.capacity_bytes,
        volume_context=volume.volume_context,
        volume_id=volume.volume_id,
        accessible_topology=[
            api.Topology(segments=topology.segments) for topology in volume.accessible_topology
        ],
    )


def to_node_info(plugin: str, response: csi.NodeGetInfoResponse) -> api.NodeCSIInfo:
    """Convert a plugin's node information for the node description."""
    info = api.NodeCSIInfo(
        plugin_name=plugin,
        node_id=response.node_id,
        max_volumes_per_node=response.max_volumes_per_node,
    )
    if response.HasField("accessible_topology"):
        info.accessible_topology.segments.update(response.accessible_topology.segments)
    return info


def resolve_secrets(
    references: Iterable[api.VolumeSecret], get_secret: Callable[[str], api.Secret | None]
) -> dict[str, str]:
    """Map each key that the plugin expects to the data of the referenced secret.

    Raises FailedPreconditionError if a secret is missing or is not UTF-8 text.
    """
    values = {}
    for reference in references:
        secret = get_secret(reference.secret)
        if secret is None:
            raise FailedPreconditionError(f"volume secret {reference.secret} not found")
        try:
            values[reference.key] = secret.spec.data.decode()
        except UnicodeDecodeError as error:
            name = secret.spec.annotations.name
            raise FailedPreconditionError(
                f"secret {name} is not UTF-8 text, which CSI plugins require"
            ) from error
    return values
