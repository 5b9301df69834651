"""May a node have the tasks of a service? (pure)"""

from swarmd import api
from swarmd.api import nodes
from workers.manager.placement import constraints


def satisfies(spec: api.TaskSpec, node: api.Node) -> bool:
    """Whether the node meets the constraints; no node meets invalid ones."""
    if not spec.placement.constraints:
        return True
    try:
        return constraints.matches(constraints.parse(spec.placement.constraints), node)
    except constraints.InvalidConstraintError:
        return False


def accepts_updates(spec: api.TaskSpec, node: api.Node | None) -> bool:
    """Whether a task there may be created or replaced; a paused node keeps the tasks it has."""
    return (
        node is not None
        and nodes.can_keep_tasks(node)
        and not nodes.is_paused(node)
        and not nodes.announced_shutdown(node)
        and satisfies(spec, node)
    )
