"""Predicting a drain and waiting for it."""

from collections.abc import Iterable, Sequence

import click
from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.maintenance_pb2 import PlanRequest, TaskChange
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_tasks
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.moves import follow
from swarmd.rules.lifecycle import moves


async def predict(control: Control, node: api.Node) -> list[TaskChange]:
    """Return the effects of draining a node, or none if the manager cannot predict them."""
    try:
        response = await control.maintenance.Plan(PlanRequest(drained_node_ids=[node.id]))
    except aio.AioRpcError:
        return []
    return list(response.changes)


async def list_leaving(control: Control, selected: Iterable[api.Node]) -> list[api.Task]:
    """List the nodes' tasks that have not stopped, or whose replacement is not running yet."""
    node_tasks = await list_tasks(control, node_ids=[node.id for node in selected])
    service_ids = sorted({task.service_id for task in node_tasks if task.service_id})
    awaited = {
        moves.source_id(task)
        for task in (await list_tasks(control, service_ids=service_ids) if service_ids else ())
        if tasks.is_wanted(task) and not tasks.is_running(task)
    }
    return [
        task
        for task in node_tasks
        if task.service_id and (tasks.is_assigned(task) or task.id in awaited)
    ]


async def wait_until_drained(
    control: Control,
    selected: Sequence[api.Node],
    before: Iterable[api.Task],
    timeout_seconds: float | None,
) -> None:
    """Wait for the tasks from `before` the drain, and for any that arrived in the meantime."""
    leaving = {task.id: task for task in (*before, *await list_leaving(control, selected))}
    ordered = sorted(leaving.values(), key=lambda task: (task.service_annotations.name, task.slot))
    await follow(control, ordered, timeout_seconds, drained=[node.id for node in selected])
    for node in selected:
        click.echo(printable(f"{display_name(node)} has no tasks left"), err=True)
