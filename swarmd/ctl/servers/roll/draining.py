"""Move the replicas that can move off a node before its reboot.

The availability `drain` would stop a pinned replica until the node is activated, and move other
replicas without their data. The node is therefore only paused while selected tasks are replaced.
"""

import copy
from collections.abc import Collection, Iterable

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.enums import enum_name
from swarmd.api.protos.maintenance_pb2 import (
    PlanRequest,
    PlanResponse,
    RebalanceRequest,
    ReplaceTasksRequest,
    TaskChange,
)
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_tasks
from swarmd.rpc.updates import update_object

_Availability = api.NodeSpec.Availability


async def predict(control: Control, node_id: str) -> PlanResponse:
    """Return what the node's reboot does to the replicas on it."""
    response: PlanResponse = await control.maintenance.Plan(
        PlanRequest(drained_node_ids=[node_id], keeps_data=True)
    )
    changes = [change for change in response.changes if change.from_node_id == node_id]
    return PlanResponse(changes=changes, affected=response.affected)


async def pause(control: Control, node_id: str) -> None:
    """Mark the node as rebooting, and keep new tasks off it."""
    await _update(control, node_id, _Availability.PAUSE)


async def unpause(control: Control, node_id: str) -> None:
    """Let the remaining replicas start after a crash or a boot, even without this client."""
    await _update(control, node_id, _Availability.ACTIVE)


async def restore(control: Control, node_id: str) -> None:
    """Remove the mark, and restore the availability that it records."""
    await _update(control, node_id, None)


async def restore_others(control: Control, members: Iterable[api.Node], node_id: str) -> None:
    """Restore the nodes that an earlier roll has left marked, except for this one."""
    for node in filter(nodes.is_rebooting, members):
        if node.id != node_id:
            await restore(control, node.id)


async def _update(control: Control, node_id: str, target: _Availability.ValueType | None) -> None:
    node = (await control.api.GetNode(api.GetNodeRequest(node_id=node_id))).node
    spec = copy.deepcopy(node.spec)
    labels = spec.annotations.labels
    if not nodes.is_rebooting(node):
        labels[nodes.REBOOTING] = enum_name(_Availability, spec.availability).lower()
    if target is None:
        was_paused = labels.pop(nodes.REBOOTING) == "pause"
        target = _Availability.PAUSE if was_paused else _Availability.ACTIVE
    if not nodes.is_drained(node):  # the operator's decision, before or during the roll
        spec.availability = target
    if spec != node.spec:
        await update_object(control.call, node, api.UpdateNodeRequest(spec=spec))


async def request_moves(
    control: Control, node_id: str, service_ids: Collection[str]
) -> list[TaskChange]:
    """Start to move the node's replicas of these services, except for those that must stay."""
    running = {
        task.id
        for task in await list_tasks(control, node_ids=[node_id])
        if tasks.is_running(task) and task.service_id in service_ids
    }
    changes = [
        change
        for change in (await predict(control, node_id)).changes
        if change.action == TaskChange.MOVE and change.task_id in running
    ]
    for change in changes:
        await control.maintenance.ReplaceTasks(ReplaceTasksRequest(task_ids=[change.task_id]))
    return changes


async def unfinished_tasks(control: Control, node_id: str) -> list[str]:
    """Describe the node's jobs and stopping tasks, which a reboot would interrupt."""
    return [
        f"{task.service_annotations.name} has not finished"
        for task in await list_tasks(control, node_ids=[node_id])
        if task.service_id
        and tasks.is_running(task)
        and (tasks.belongs_to_job(task) or not tasks.is_wanted(task))
    ]


async def request_rebalance(control: Control, service_ids: Collection[str]) -> list[TaskChange]:
    """Start to rebalance those of the services that still exist."""
    existing = [item.id for item in await list_all(control, "service") if item.id in service_ids]
    if not existing:  # an empty request selects all services
        return []
    return list((await control.maintenance.Rebalance(RebalanceRequest(service_ids=existing))).moves)
