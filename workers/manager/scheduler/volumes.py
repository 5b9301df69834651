"""Selection and tracking of cluster volumes.

A mount names one volume, or any volume of a group with `group:NAME`. A volume can be used if:

- it has been created, is active and is not being deleted;
- the node has its CSI plugin and is within its topology;
- its access mode allows it, given the tasks that already use it. The scope limits the number of
  nodes, and the sharing mode limits the number of tasks and writers.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api.enums import enum_name
from workers.manager.scheduler.node_info import NodeInfo

_GROUP: Final = "group:"
_CLUSTER: Final = api.Mount.Type.CLUSTER
_ACTIVE: Final = api.VolumeSpec.VolumeAvailability.ACTIVE
_SINGLE_NODE: Final = api.VolumeAccessMode.Scope.SINGLE_NODE
_Sharing: Final = api.VolumeAccessMode.Sharing


class Use(NamedTuple):
    """One mount of a volume."""

    task_id: str
    node_id: str
    readonly: bool


class VolumeSet:
    """All cluster volumes and the tasks that use them."""

    def __init__(self) -> None:
        self._volumes: dict[str, api.Volume] = {}
        self._by_name: dict[str, str] = {}
        self._by_group: dict[str, dict[str, None]] = {}
        self._uses: dict[str, list[Use]] = {}
        self._by_task: dict[str, tuple[str, ...]] = {}

    def put(self, volume: api.Volume) -> None:
        """Add or update a volume. Its name and group are immutable."""
        self._volumes[volume.id] = volume
        self._by_name[volume.spec.annotations.name] = volume.id
        self._by_group.setdefault(volume.spec.group, {})[volume.id] = None

    def drop(self, volume: api.Volume) -> None:
        if self._volumes.pop(volume.id, None) is None:
            return
        self._by_group[volume.spec.group].pop(volume.id)
        if self._by_name.get(volume.spec.annotations.name) == volume.id:
            del self._by_name[volume.spec.annotations.name]

    def add_task(self, task: api.Task) -> None:
        """Record the volumes of an assigned task. This is idempotent."""
        if task.volumes and task.id not in self._by_task:
            self.reserve(task, task.node_id, task.volumes)

    def reserve(
        self, task: api.Task, node_id: str, attachments: Sequence[api.VolumeAttachment]
    ) -> None:
        """Reserve volumes for a task on a node."""
        self._by_task[task.id] = tuple(attachment.id for attachment in attachments)
        for mount, attachment in zip(cluster_mounts(task), attachments, strict=False):
            self._uses.setdefault(attachment.id, []).append(Use(task.id, node_id, mount.readonly))

    def remove_task(self, task_id: str) -> bool:
        """Release a task's volumes and return whether it had any."""
        volume_ids = self._by_task.pop(task_id, ())
        for volume_id in volume_ids:
            uses = [use for use in self._uses.get(volume_id, ()) if use.task_id != task_id]
            self._uses[volume_id] = uses
            if not uses:
                del self._uses[volume_id]
        return bool(volume_ids)

    def choose(self, task: api.Task, node: NodeInfo) -> list[api.VolumeAttachment] | None:
        """Choose a volume for each of the task's mounts, or return None if any is unavailable."""
        tentative: dict[str, list[Use]] = {}  # chosen for this task's earlier mounts
        attachments = []
        for mount in cluster_mounts(task):
            chosen = self._choose(mount, node, tentative)
            if chosen is None:
                return None
            use = Use(task.id, node.id, mount.readonly)
            tentative.setdefault(chosen.id, []).append(use)
            attachments.append(
                api.VolumeAttachment(id=chosen.id, source=mount.source, target=mount.target)
            )
        return attachments

    def explain(self, task: api.Task) -> str:
        """Return why a volume of the task is unavailable on every node, or ""."""
        reasons = (self._explain_mount(mount) for mount in cluster_mounts(task))
        return next(filter(None, reasons), "")

    def _choose(
        self, mount: api.Mount, node: NodeInfo, tentative: dict[str, list[Use]]
    ) -> api.Volume | None:
        eligible = [
            volume
            for volume in self._resolve(mount.source)
            if self._can_mount(volume, mount, node, tentative.get(volume.id, []))
        ]
        # Prefer the least used volume, then one that is already published on the node.
        return min(
            eligible,
            key=lambda volume: (
                len(self._uses.get(volume.id, ())),
                all(status.node_id != node.id for status in volume.publish_status),
                volume.id,
            ),
            default=None,
        )

    def _resolve(self, source: str) -> list[api.Volume]:
        if source.startswith(_GROUP):
            ids: Iterable[str] = self._by_group.get(source.removeprefix(_GROUP), ())
        else:
            ids = [self._by_name[source]] if source in self._by_name else ()
        return [self._volumes[volume_id] for volume_id in ids]

    def _can_mount(
        self, volume: api.Volume, mount: api.Mount, node: NodeInfo, tentative: list[Use]
    ) -> bool:
        uses = [*self._uses.get(volume.id, ()), *tentative]
        return (
            not unavailable_reason(volume, mount, uses)
            and (
                volume.spec.access_mode.scope != _SINGLE_NODE
                or all(use.node_id == node.id for use in uses)
            )
            and self._is_accessible(volume, node)
        )

    def _is_accessible(self, volume: api.Volume, node: NodeInfo) -> bool:
        infos = {plugin.plugin_name: plugin for plugin in node.node.description.csi_info}
        info = infos.get(volume.spec.driver.name)
        if info is None or not is_in_topology(info, volume.volume_info.accessible_topology):
            return False
        return not info.max_volumes_per_node or self._is_within_limit(volume, node, info)

    def _is_within_limit(self, volume: api.Volume, node: NodeInfo, info: api.NodeCSIInfo) -> bool:
        on_node = {
            volume_id
            for volume_id, uses in self._uses.items()
            if volume_id in self._volumes
            and self._volumes[volume_id].spec.driver.name == info.plugin_name
            and any(use.node_id == node.id for use in uses)
        }
        return len(on_node | {volume.id}) <= info.max_volumes_per_node

    def _explain_mount(self, mount: api.Mount) -> str:
        volumes = self._resolve(mount.source)
        if not volumes:
            return f"volume {mount.source} not found"
        reasons = [
            unavailable_reason(volume, mount, self._uses.get(volume.id, ())) for volume in volumes
        ]
        if not all(reasons):
            return ""
        if len(volumes) == 1:
            return f"volume {volumes[0].spec.annotations.name} {reasons[0]}"
        return f"none of the {len(volumes)} volumes in {mount.source} is usable: one {reasons[0]}"


def cluster_mounts(task: api.Task) -> list[api.Mount]:
    """Return the task's mounts of cluster volumes."""
    return [mount for mount in task.spec.container.mounts if mount.type == _CLUSTER]


def unavailable_reason(volume: api.Volume, mount: api.Mount, uses: Sequence[Use]) -> str:
    """Return why the volume cannot satisfy the mount regardless of the node, or ""."""
    if volume.pending_delete:
        return "is being removed"
    if not volume.volume_info.volume_id:
        return "has not been created yet"
    if volume.spec.availability != _ACTIVE:
        availability = enum_name(api.VolumeSpec.VolumeAvailability, volume.spec.availability)
        return f"has availability {availability.lower()}"
    return _sharing_conflict(volume.spec.access_mode.sharing, mount, uses)


def _sharing_conflict(
    sharing: api.VolumeAccessMode.Sharing.ValueType, mount: api.Mount, uses: Sequence[Use]
) -> str:
    if sharing == _Sharing.NONE and uses:
        return "is in use by another task and cannot be shared"
    if sharing == _Sharing.READ_ONLY and not mount.readonly:
        return "can only be mounted read-only"
    writes = not mount.readonly and any(not use.readonly for use in uses)
    return "already has a writer" if sharing == _Sharing.ONE_WRITER and writes else ""


def is_in_topology(info: api.NodeCSIInfo, accessible: Sequence[api.Topology]) -> bool:
    """Return whether the node is in one of the topologies. An unset topology always matches."""
    if not accessible or not info.HasField("accessible_topology"):
        return True
    segments = info.accessible_topology.segments
    return any(
        all(segments.get(domain) == value for domain, value in topology.segments.items())
        for topology in accessible
    )
