"""The `swarmctl service signal` command."""

import asyncio
from collections import defaultdict
from typing import Final

import click

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.signals_pb2 import SignalReply, SignalRequest
from swarmd.api.runtime import signals
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client import replicas
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.table import printable
from swarmd.errors import FailedPreconditionError, SwarmError

_MAX_CONCURRENT_NODES: Final = 16


def _parse_signal(_ctx: click.Context, _param: click.Parameter, text: str) -> int:
    try:
        return signals.parse(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} {error}") from error


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service signal HUP web
    swarmctl service signal USR1 web.2 worker
    """,
)
@click.argument("signum", metavar="SIGNAL", callback=_parse_signal)
@click.argument("names", metavar="SERVICE[.SLOT]...", **name_arguments("service"))
@with_control
async def signal(control: Control, signum: int, names: tuple[str, ...]) -> int:
    """Send a signal to services or replicas

    The main process of each running task receives the signal. If it exits, the restart policy
    applies. For a global service, SLOT is the name of a node.
    """
    targets: dict[str, api.Task] = {}
    for name in names:
        targets |= {task.id: task for task in await _running_tasks(control, name)}
    by_node: defaultdict[str, list[str]] = defaultdict(list)
    for task in targets.values():
        by_node[task.node_id].append(task.id)
    limit = asyncio.Semaphore(_MAX_CONCURRENT_NODES)
    results = await asyncio.gather(
        *(_send(control, node_id, task_ids, signum, limit) for node_id, task_ids in by_node.items())
    )
    errors = {task_id: reason for result in results for task_id, reason in result.items()}
    for task in targets.values():
        if task.id in errors:
            click.echo(printable(f"Error: {display_name(task)}: {errors[task.id]}"), err=True)
        else:
            click.echo(display_name(task))
    return 1 if errors else 0


async def _running_tasks(control: Control, name: str) -> list[api.Task]:
    selected = await replicas.selected_tasks(control, await replicas.select(control, name))
    running = [task for task in selected if tasks.is_running(task) and tasks.is_wanted_job(task)]
    if not running:
        raise FailedPreconditionError(f"{name} has no running task")
    return sorted(running, key=lambda task: (task.slot, task.node_id))


async def _send(
    control: Control, node_id: str, task_ids: list[str], signum: int, limit: asyncio.Semaphore
) -> dict[str, str]:
    """Signal the tasks of one node, and return the errors by task ID."""
    from swarmd.rpc.node_calls import call_node  # noqa: PLC0415 - deferred for startup time

    request = SignalRequest(task_ids=task_ids, signal=signum).SerializeToString()
    try:
        async with limit:
            reply = await call_node(control.channel, node_id, "signal", request)
    except SwarmError as error:
        return dict.fromkeys(task_ids, str(error))
    return dict(SignalReply.FromString(reply).errors)
