"""Planning of the state transitions and plugin calls that a volume needs."""

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Final

from swarmd import api

State: Final = api.VolumePublishStatus.State
_SINGLE_NODE: Final = api.VolumeAccessMode.Scope.SINGLE_NODE


class Action(Enum):
    """A call to the volume's plugin."""

    CREATE = "create"
    PUBLISH = "publish"
    UNPUBLISH = "unpublish"
    DELETE = "delete"


@dataclass(frozen=True, slots=True)
class Step:
    """A plugin call and the node that it applies to, if any."""

    action: Action
    node_id: str = ""


def nodes_in_use(tasks: Iterable[api.Task]) -> frozenset[str]:
    """Return the nodes on which any of these tasks may still access its volumes."""
    return frozenset(
        task.node_id
        for task in tasks
        if api.TaskState.ASSIGNED <= task.status.state <= api.TaskState.RUNNING
    )


def idle_nodes(volume: api.Volume, needed: Collection[str]) -> frozenset[str]:
    """Return the nodes on which the volume is published but not needed."""
    return frozenset(
        status.node_id
        for status in volume.publish_status
        if status.state == State.PUBLISHED and status.node_id not in needed
    )


def is_urgent(volume: api.Volume, needed: Collection[str]) -> bool:
    """Return whether idle nodes must release the volume immediately."""
    published = {
        status.node_id for status in volume.publish_status if status.state == State.PUBLISHED
    }
    is_moving = volume.spec.access_mode.scope == _SINGLE_NODE and not published.issuperset(needed)
    is_active = volume.spec.availability == api.VolumeSpec.VolumeAvailability.ACTIVE
    return is_moving or volume.pending_delete or not is_active


def publish_statuses(
    volume: api.Volume, needed: Collection[str], node_exists: Callable[[str], bool]
) -> list[api.VolumePublishStatus]:
    """Return the next publish statuses. A removed node releases the volume implicitly."""
    statuses = []
    for status in volume.publish_status:
        state = _next_state(status.state, status.node_id in needed, node_exists(status.node_id))
        if state != status.state:
            status = api.VolumePublishStatus(  # noqa: PLW2901 - the stored status is shared
                node_id=status.node_id, state=state, publish_context=status.publish_context
            )
        statuses.append(status)
    known = {status.node_id for status in statuses}
    statuses += [
        api.VolumePublishStatus(node_id=node_id, state=State.PENDING_PUBLISH)
        for node_id in sorted(needed)
        if node_id not in known
    ]
    return statuses


def _next_state(
    state: api.VolumePublishStatus.State.ValueType, is_needed: bool, node_exists: bool
) -> api.VolumePublishStatus.State.ValueType:
    if state == State.PENDING_PUBLISH and not is_needed:
        return State.PENDING_UNPUBLISH  # the publish call may have succeeded unnoticed
    if state == State.PUBLISHED and not is_needed:
        return State.PENDING_NODE_UNPUBLISH if node_exists else State.PENDING_UNPUBLISH
    if state == State.PENDING_NODE_UNPUBLISH and not node_exists:
        return State.PENDING_UNPUBLISH
    return state


def steps(volume: api.Volume) -> list[Step]:
    """Return the pending calls in priority order. They are independent of each other."""
    if not volume.HasField("volume_info"):
        return [Step(Action.CREATE)]
    if volume.pending_delete and not volume.publish_status:
        return [Step(Action.DELETE)]
    states = {status.node_id: status.state for status in volume.publish_status}
    unpublish = [
        Step(Action.UNPUBLISH, node_id)
        for node_id, state in states.items()
        if state == State.PENDING_UNPUBLISH
    ]
    if volume.spec.access_mode.scope == _SINGLE_NODE and len(states) > 1:
        return unpublish  # other nodes must release a single-node volume first
    return unpublish + [
        Step(Action.PUBLISH, node_id)
        for node_id, state in states.items()
        if state == State.PENDING_PUBLISH
    ]
