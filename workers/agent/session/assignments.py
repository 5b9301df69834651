"""Convert the dispatcher's assignment messages to sets of changed and dropped objects.

A stream starts with a COMPLETE message. In each following INCREMENTAL message, `applies_to` must
equal the previous `results_in`. If it does not, the agent opens a new stream.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from swarmd import api

_T = TypeVar("_T", api.Task, api.Secret, api.Config)
_REMOVE: Final = api.AssignmentChange.AssignmentAction.REMOVE


@dataclass(frozen=True, slots=True)
class Difference(Generic[_T]):
    """The added or updated objects of one kind, by ID, and the IDs of the dropped ones."""

    changed: dict[str, _T]
    dropped: frozenset[str]

    def __bool__(self) -> bool:
        return bool(self.changed or self.dropped)


@dataclass(frozen=True, slots=True)
class VolumeChanges:
    """The volumes to mount and release. If `complete` is set, no others are assigned.

    Removals contain the full assignment, because the node may have no record of the volume.
    """

    complete: bool
    changed: dict[str, api.VolumeAssignment]
    removed: dict[str, api.VolumeAssignment]


@dataclass(frozen=True, slots=True)
class Changes:
    """The effect of one message. If `complete` is set, nothing else is assigned."""

    complete: bool
    tasks: Difference[api.Task]
    secrets: Difference[api.Secret]
    configs: Difference[api.Config]
    volumes: VolumeChanges


def continues(results_in: str, message: api.AssignmentsMessage) -> bool:
    """Return whether the message follows the last one applied. A complete set always does."""
    is_complete = message.type == api.AssignmentsMessage.Type.COMPLETE
    return is_complete or message.applies_to == results_in


def changes(
    message: api.AssignmentsMessage,
    *,
    tasks: Iterable[str],
    secrets: Iterable[str],
    configs: Iterable[str],
) -> Changes:
    """Compute a message's changes, given the IDs of the currently assigned objects.

    A COMPLETE message drops every object that it does not list.
    """
    complete = message.type == api.AssignmentsMessage.Type.COMPLETE
    updates, removals = _split(message)
    return Changes(
        complete=complete,
        tasks=_difference(
            {item.task.id: item.task for item in updates if item.HasField("task")},
            {item.task.id for item in removals if item.HasField("task")},
            tasks if complete else (),
        ),
        secrets=_difference(
            {item.secret.id: item.secret for item in updates if item.HasField("secret")},
            {item.secret.id for item in removals if item.HasField("secret")},
            secrets if complete else (),
        ),
        configs=_difference(
            {item.config.id: item.config for item in updates if item.HasField("config")},
            {item.config.id for item in removals if item.HasField("config")},
            configs if complete else (),
        ),
        volumes=VolumeChanges(
            complete,
            {item.volume.id: item.volume for item in updates if item.HasField("volume")},
            {item.volume.id: item.volume for item in removals if item.HasField("volume")},
        ),
    )


def _split(message: api.AssignmentsMessage) -> tuple[list[api.Assignment], list[api.Assignment]]:
    updates = [change.assignment for change in message.changes if change.action != _REMOVE]
    removals = [change.assignment for change in message.changes if change.action == _REMOVE]
    return updates, removals


def _difference(changed: dict[str, _T], removed: set[str], known: Iterable[str]) -> Difference[_T]:
    dropped = frozenset(removed.union(known).difference(changed))
    return Difference(changed, dropped)
