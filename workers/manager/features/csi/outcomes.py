"""Functions that record the result of a plugin call in a mutable copy of the volume."""

from collections.abc import Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.rules.volumes import FAILURE
from workers.manager.features.csi.plan import Action, State, Step

_VERBS: Final = {
    Action.CREATE: "creating",
    Action.PUBLISH: "publishing",
    Action.UNPUBLISH: "unpublishing",
    Action.DELETE: "deleting",
}


def set_statuses(volume: api.Volume, statuses: Sequence[api.VolumePublishStatus]) -> None:
    """Replace the volume's publish statuses."""
    _replace(volume, statuses)


def mark_created(volume: api.Volume, info: api.VolumeInfo) -> None:
    volume.volume_info.CopyFrom(info)
    _clear_failure(volume)


def mark_published(volume: api.Volume, node_id: str, context: Mapping[str, str]) -> None:
    for status in volume.publish_status:
        if status.node_id == node_id and status.state == State.PENDING_PUBLISH:
            status.state, status.message = State.PUBLISHED, ""
            status.publish_context.clear()
            status.publish_context.update(context)


def mark_unpublished(volume: api.Volume, node_id: str) -> None:
    _replace(volume, [status for status in volume.publish_status if status.node_id != node_id])


def record_failure(volume: api.Volume, step: Step, error: str) -> None:
    """Record an error in the node's publish status, or else in the volume's indices."""
    message = f"error {_VERBS[step.action]} volume: {error}"
    if step.node_id:
        for status in volume.publish_status:
            if status.node_id == step.node_id:
                status.message = message
    else:
        _clear_failure(volume)
        volume.spec.annotations.indices.add(key=FAILURE, val=message)


def _clear_failure(volume: api.Volume) -> None:
    kept = [index for index in volume.spec.annotations.indices if index.key != FAILURE]
    del volume.spec.annotations.indices[:]
    volume.spec.annotations.indices.extend(kept)


def _replace(volume: api.Volume, statuses: Sequence[api.VolumePublishStatus]) -> None:
    kept = list(statuses)
    del volume.publish_status[:]
    volume.publish_status.extend(kept)
