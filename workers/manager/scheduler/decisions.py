"""Scheduling decisions, expressed as store changes that are revalidated at commit time."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import nodes, times
from swarmd.errors import SwarmError
from swarmd.rules.runtime import replica_data
from swarmd.store import WriteTx
from workers.manager.common.ipam.address_pool import AddressPool
from workers.manager.common.placement import affinity, data_homes, exclusive, local_data
from workers.manager.scheduler.node_info import NodeInfo, is_desired
from workers.manager.scheduler.placement import Assignment

ASSIGNED_MESSAGE: Final = "scheduler assigned task to node"
CONFIRMED_MESSAGE: Final = "scheduler confirmed task can run on preassigned node"
_PENDING: Final = api.TaskState.PENDING
_ASSIGNED: Final = api.TaskState.ASSIGNED


class OutdatedError(SwarmError):
    """The store changed after the decision was made, so the task must be rescheduled."""

    def __init__(self, task_id: str) -> None:
        super().__init__(f"the decision about task {task_id} is outdated")


@dataclass(frozen=True, slots=True)
class Decision:
    """A change to one task, and the node on which resources are reserved for it, if any."""

    task: api.Task
    change: Callable[[WriteTx], None]
    node: NodeInfo | None = None


def assign(assignment: Assignment, exclusions: str, now: float, pool: AddressPool) -> Decision:
    """Return a decision that assigns a task and attaches the node to the task's networks.

    The change raises OutdatedError if the task or node has changed or a volume is unavailable, and
    NoAddressError if the node cannot get an address.

    `exclusions` explains why other nodes were rejected. It goes to the journal only, so that the
    status message stays identical to SwarmKit's.
    """
    task, node, node_version, generic, volumes = assignment

    def change(tx: WriteTx) -> None:
        current = _copy_pending(tx, task)
        stored = tx.nodes.get(node.id)
        if stored is None or not _is_unchanged(stored, node, node_version):
            raise OutdatedError(task.id)
        if not (nodes.can_take_tasks(stored) and is_desired(current)):
            raise OutdatedError(task.id)
        if not all(_is_volume_available(tx, volume.id) for volume in volumes):
            raise OutdatedError(task.id)
        if not current.node_id and not _is_with_data(tx, current, node.id):
            raise OutdatedError(task.id)
        current.status.CopyFrom(_assigned_status(bool(current.node_id), now))
        current.node_id = node.id
        current.assigned_generic_resources.extend(generic)
        current.volumes.extend(volumes)
        exclusive.mark(tx, current)
        local_data.mark_loss(tx, current)
        if replica_data.used_by(current):
            data_homes.assign(tx, current)
        if current.networks:
            pool.attach(tx, node.id, [attachment.network for attachment in current.networks])
        tx.tasks.update(current, reason=f"other nodes excluded: {exclusions}" if exclusions else "")

    return Decision(task, change, node)


def explain(task: api.Task, message: str, now: float) -> Decision | None:
    """Return a decision that records why a task is pending, or None if it is already recorded."""
    if task.status.err == message:
        return None

    def change(tx: WriteTx) -> None:
        current = _copy_pending(tx, task)
        current.status.err = message
        current.status.timestamp.CopyFrom(times.timestamp(now))
        tx.tasks.update(current)

    return Decision(task, change)


def shut_down(task: api.Task, now: float) -> Decision:
    """Return a decision that shuts down an unassigned task that should no longer run."""

    def change(tx: WriteTx) -> None:
        current = _copy_pending(tx, task)
        if is_desired(current):
            raise OutdatedError(task.id)
        current.status.state = api.TaskState.SHUTDOWN
        current.status.err = ""
        current.status.timestamp.CopyFrom(times.timestamp(now))
        tx.tasks.update(current)

    return Decision(task, change)


def _copy_pending(tx: WriteTx, task: api.Task) -> api.Task:
    """Return a mutable copy of the task, or raise OutdatedError if it is no longer pending."""
    current = tx.tasks.copy(task.id)
    if current.status.state != _PENDING or current.node_id != task.node_id:
        raise OutdatedError(task.id)
    return current


def _is_unchanged(stored: api.Node, node: NodeInfo, version: int) -> bool:
    """Return whether the node is unchanged since the decision, ignoring network attachments."""
    if stored.meta.version.index == version:
        return True
    cached = node.node
    return cached.meta.version.index == version and (
        (stored.spec, stored.status, stored.role) == (cached.spec, cached.status, cached.role)
        and stored.description == cached.description
    )


def _is_with_data(tx: WriteTx, task: api.Task, node_id: str) -> bool:
    """Return False if the task's data was reported elsewhere, or has begun to move."""
    if not replica_data.used_by(task):
        return True
    required = affinity.resolve(tx, task)
    return not required.obstacle and (not required.pinned or required.node_id == node_id)


def _is_volume_available(tx: WriteTx, volume_id: str) -> bool:
    volume = tx.volumes.get(volume_id)
    is_active = api.VolumeSpec.VolumeAvailability.ACTIVE
    return (
        volume is not None and not volume.pending_delete and volume.spec.availability == is_active
    )


def _assigned_status(preassigned: bool, now: float) -> api.TaskStatus:
    message = CONFIRMED_MESSAGE if preassigned else ASSIGNED_MESSAGE
    return api.TaskStatus(state=_ASSIGNED, timestamp=times.timestamp(now), message=message)
