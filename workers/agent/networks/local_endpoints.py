"""Keep DNS and published ports pointed at this node's tasks while it has no session.

The next session begins with a complete discovery snapshot, which replaces these changes.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api.networking import endpoints
from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.clock import Clock
from workers.agent.agent import Agent
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet

_BATCH_SECONDS: Final = 0.1


async def publish(
    agent: Agent, tasks: TaskSet, networks: OverlayDriver, discovery: Discovery, clock: Clock
) -> None:
    """Update the local discovery data until cancelled."""
    async for _ in tasks.changes():
        if not agent.manager:
            update = _difference(discovery, networks.node, tasks.managers())
            if update.ByteSize():
                await discovery.apply([update])
        await clock.sleep(_BATCH_SECONDS)


def _difference(
    discovery: Discovery, node: api.Node, managers: Iterable[TaskManager]
) -> FollowResponse:
    update = FollowResponse()
    for manager in managers:
        if not manager.task.networks:
            continue
        task_id = manager.task.id
        is_active = manager.should_run and manager.status.state <= api.TaskState.RUNNING
        record = endpoints.of_task(manager.snapshot(), node) if is_active else None
        if record == (discovery.tasks.get(task_id) or discovery.starting_tasks.get(task_id)):
            continue
        if record is None:
            update.removed.append(task_id)
        elif record.starting:
            update.starting_tasks.append(record)
        else:
            update.tasks.append(record)
    if update.tasks or update.starting_tasks:
        # During a shutdown the manager detaches the node from the networks of its stopped tasks.
        node_record = update.nodes.add(id=node.id)
        if node.id in discovery.nodes:
            node_record.CopyFrom(discovery.nodes[node.id])
        node_record.addresses.update(endpoints.addresses(node.attachments))
    return update
