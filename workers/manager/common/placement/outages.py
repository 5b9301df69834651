"""The replicas that an update cannot reach, because they wait for a node that is unavailable."""

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.rules.lifecycle import moves
from swarmd.store import ReadTx, by
from workers.manager.common import slots
from workers.manager.common.placement import affinity, fit
from workers.manager.common.slots import Slot


def awaited_node(tx: ReadTx, slot: Slot) -> api.Node | None:
    """Return the down or drained node that a replica waits for, because no other can run it."""
    wanted = slots.desired(slot)
    if (
        not wanted
        or not wanted[0].slot
        or any(nodes.can_keep_tasks(tx.nodes.get(task.node_id)) for task in wanted)
    ):
        return None
    task = slots.newest(wanted)
    if not (moves.is_unschedulable(task) or affinity.wait_message(tx, task, delay_passed=True)):
        return None
    placed = [other for other in slot if other.node_id]
    last = max(placed, key=tasks.created).node_id if placed else ""
    home = affinity.resolve(tx, task)
    node = tx.nodes.get(home.node_id or last)
    if node is not None and not nodes.can_keep_tasks(node) and fit.satisfies(task.spec, node):
        return node
    return None if home.pinned else _lost_room(tx, task)


def _lost_room(tx: ReadTx, task: api.Task) -> api.Node | None:
    """Return a down node that explains a lack of room. Its replica may have taken this one's."""
    lost = {
        other.slot: node
        for node in tx.nodes.find()
        if nodes.is_down(node) and fit.satisfies(task.spec, node)
        for other in tx.tasks.find(by.node(node.id))
        if other.service_id == task.service_id and tasks.is_assigned(other)
    }
    wanted = slots.desired(tx.tasks.find(by.service(task.service_id))) if lost else []
    waiting = {other.slot for other in wanted if moves.is_unschedulable(other)}
    return lost[min(lost)] if 0 < len(waiting) <= len(lost) else None


def absent_slots(tx: ReadTx, service: api.Service) -> dict[int, api.Node]:
    """Return the node that each absent replica of a replicated service waits for."""
    if not services.is_replicated(service):
        return {}
    grouped = slots.by_number(tx.tasks.find(by.service(service.id)))
    return {key: node for key, slot in grouped.items() if (node := awaited_node(tx, slot))}
