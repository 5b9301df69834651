"""Wait for the tasks of stopped or removed services to exit."""

from typing import Final

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.api.display.words import counted
from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.rollout.unclean_stops import UncleanStops
from swarmd.ctl.swarmkit.converge import watch_changes

_POLL_SECONDS: Final = 5.0


async def wait_for_tasks_to_stop(
    control: Control, service_ids: list[str], timeout_seconds: float | None
) -> int:
    """Wait until the services have no running tasks on any reachable node."""
    remaining: list[api.Task] = []
    announced = False
    stops = UncleanStops(control, service_ids)
    try:
        async with (
            time_limit(timeout_seconds),
            stops.watching(),
            watch_changes(control, service_ids) as changed,
        ):
            while True:
                changed.clear()
                tasks = await list_tasks(control, service_ids=service_ids)
                remaining = [task for task in tasks if task.status.state <= api.TaskState.RUNNING]
                down = {node.id: node for node in await _down_nodes(control, remaining)}
                if all(task.node_id in down for task in remaining):
                    _warn_unreachable(remaining, sorted(set(map(display_name, down.values()))))
                    stops.warn()
                    return 1 if any(map(nodes.leads_without_agent, down.values())) else 0
                try:
                    async with time_limit(_POLL_SECONDS):
                        await changed.wait()
                except TimeoutError:  # no task changed, but a node may have gone down
                    if not announced:
                        click.echo(
                            f"Waiting for {counted(len(remaining), 'task')} to stop", err=True
                        )
                        announced = True
    except TimeoutError:
        click.echo(
            f"{counted(len(remaining), 'task')} did not stop within {timeout_seconds:g} s", err=True
        )
        return 1


async def _down_nodes(control: Control, tasks: list[api.Task]) -> list[api.Node]:
    node_ids = {task.node_id for task in tasks}
    members = await list_all(control, "node") if node_ids else []
    return [node for node in members if node.id in node_ids and nodes.is_down(node)]


def _warn_unreachable(remaining: list[api.Task], names: list[str]) -> None:
    if remaining:
        node_names, count = ", ".join(names), counted(len(remaining), "task")
        warn(f"{node_names} cannot be reached; {count} may still be running")
