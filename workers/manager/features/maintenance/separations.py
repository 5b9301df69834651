"""Notices for planned changes that take a service away from a dependency at localhost."""

from collections.abc import Sequence

from swarmd import api
from swarmd.api.protos.maintenance_pb2 import TaskChange
from swarmd.rules.scheduling import localhost
from swarmd.store import ReadTx
from workers.manager.common.placement import colocation


def explain(tx: ReadTx, changes: Sequence[TaskChange]) -> None:
    """Add each separation to the reason of its change. The store may already have the changes."""
    if not changes or not (links := colocation.find_links(tx)):
        return
    leaving = {change.task_id for change in changes if change.action != TaskChange.UNAVAILABLE}
    running = api.TaskStatus(state=api.TaskState.RUNNING)
    after = [task for task in tx.tasks.find() if task.id not in leaving] + [
        # An unavailable replica is expected back on its node.
        api.Task(
            service_id=change.service_id,
            node_id=change.to_node_id or change.from_node_id,
            status=running,
        )
        for change in changes
        if change.action != TaskChange.STOP
    ]
    hosts = {node.id: node.description.hostname or node.id for node in tx.nodes.find()}
    for found in localhost.find_separations(links, after, tx.nodes.find()):
        for change in changes:
            sides = {found.client: change.to_node_id, found.server: change.from_node_id}
            if hosts.get(sides.get(change.service_name, "")) == found.host:
                change.reason = "; ".join(filter(None, (change.reason, str(found))))
