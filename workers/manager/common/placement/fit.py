"""Checks for whether a node is eligible for a service's tasks."""

from swarmd import api
from swarmd.api import nodes
from workers.manager.common.placement import constraints


def satisfies(spec: api.TaskSpec, node: api.Node) -> bool:
    """Return whether the node satisfies the constraints. Invalid constraints match no node."""
    if not spec.placement.constraints:
        return True
    try:
        return constraints.matches(constraints.parse(spec.placement.constraints), node)
    except constraints.InvalidConstraintError:
        return False


def accepts_updates(spec: api.TaskSpec, node: api.Node | None) -> bool:
    """Return whether tasks may be created or replaced on the node, which must not be paused."""
    return (
        node is not None
        and nodes.can_keep_tasks(node)
        and not nodes.is_paused(node)
        and not nodes.announced_shutdown(node)
        and satisfies(spec, node)
    )
