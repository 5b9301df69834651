"""Decide whether a roll has been abandoned, for the status, the dashboard and the alerts."""

import contextlib
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import nodes, times
from swarmd.rpc import rolls
from swarmd.rpc.rolls import Position
from swarmd.rules.display.words import counted
from swarmd.store import ReadTx

_SILENT_SECONDS: Final = 3 * rolls.REFRESH_SECONDS
_OLDER_CLIENT_SECONDS: Final = 3600.0  # It saves its position only between steps.


class UnfinishedRoll(NamedTuple):
    """A roll with a stored position. Its client may still be running."""

    id: str
    abandoned_at: float
    """From when it counts as abandoned, unless its client saves again."""
    description: str
    holds_node: bool
    """Whether a node is still marked as rebooting, which keeps replicas away from it or on it."""
    command: str = "swarmctl node roll"


def find(tx: ReadTx) -> UnfinishedRoll | None:
    for resource in tx.resources.find():
        with contextlib.suppress(ValueError, TypeError):  # Any admin can write a resource.
            if resource.kind == rolls.NAME and (position := Position.parse(resource)):
                return _describe(tx, resource, position)
    return None


def _describe(tx: ReadTx, resource: api.Resource, position: Position) -> UnfinishedRoll | None:
    abandoned_at = times.seconds(resource.meta.updated_at)
    if position.holder:
        is_refreshed = rolls.REFRESH_LABEL in resource.annotations.labels
        abandoned_at += _SILENT_SECONDS if is_refreshed else _OLDER_CLIENT_SECONDS
    text = f"a roll has stopped after {counted(len(position.finished), 'node')}"
    node = tx.nodes.get(position.node_id)
    if position.digest == rolls.RETIREMENT:
        if node is None or not (nodes.is_drained(node) or position.step == rolls.Step.LEAVE):
            return None  # It has finished, has not begun, or the operator has activated the node.
        name = node.description.hostname or node.id
        text = f"the retirement of {name} has stopped"
        return UnfinishedRoll(
            position.id, abandoned_at, text, False, f"swarmctl node retire {name}"
        )
    if node is not None:
        name, state = node.description.hostname or node.id, "unfinished"
        if nodes.is_rebooting(node):
            state = "paused" if nodes.is_paused(node) else "marked as rebooting"
        text += f", and left {name} {state}"
    roll = UnfinishedRoll(position.id, abandoned_at, text, nodes.is_rebooting(node))
    return roll._replace(command=f"{roll.command} --reboot") if roll.holds_node else roll
