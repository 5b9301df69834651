"""The `swarmctl service signal` and `swarmctl service reload` commands."""

import asyncio
from collections import defaultdict
from typing import Final

import click

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.protos.signals_pb2 import SignalReply, SignalRequest
from swarmd.ctl.client import replicas
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.output.table import printable
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rules.lifecycle import reloads
from swarmd.rules.runtime import signals
from swarmd.rules.settings import options

_MAX_CONCURRENT_NODES: Final = 16
_RUN_COMMAND: Final = 0  # in place of a signal
_RELOAD_TIMEOUT: Final = reloads.COMMAND_TIMEOUT + 30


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
@click.argument("names", metavar="SERVICE[.REPLICA]...", **name_arguments("service"))
@with_control
async def signal(control: Control, signum: int, names: tuple[str, ...]) -> int:
    """Send a signal to services or replicas

    The main process of each running or stopping task receives the signal. If it exits, the restart
    policy applies. For a global service, REPLICA is the name of a node.
    """
    targets = []
    for name in names:
        selection = await replicas.select(control, name, may_be_stopped=True)
        targets += [
            (task, signum) for task in await _running_tasks(control, selection, is_signal=True)
        ]
    return await _send_all(control, targets)


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service reload web
    swarmctl service reload web.2 proxy
    """,
)
@click.argument("names", metavar="SERVICE[.REPLICA]...", **name_arguments("service"))
@with_control
async def reload(control: Control, names: tuple[str, ...]) -> int:
    """Reload services or replicas without restarting them

    Each running task runs its --reload-command, or else its main process receives the
    --reload-signal. If the command fails or takes more than a minute, the task keeps running. For
    a global service, REPLICA is the name of a node.
    """
    targets = []
    for name in names:
        selection = await replicas.select(control, name)
        running = await _running_tasks(control, selection)
        targets += [(task, _reload_signal(selection.service, task)) for task in running]
    return await _send_all(control, targets)


def _reload_signal(service: api.Service, task: api.Task) -> int:
    if reloads.has_command(task):
        return _RUN_COMMAND
    # A new signal does not replace the tasks, so their labels may lack it.
    if signum := options.of_service(service.spec).reload_signal:
        return signum
    name = display_name(service)
    if reloads.is_configured(service.spec):
        raise FailedPreconditionError(
            f"{display_name(task)} started before {name} had a reload command: finish its update"
        )
    alternative = " or --reload-command" if tasks.is_host_process(task) else ""
    raise FailedPreconditionError(
        f"{name} has no reload signal or command: set one with `swarmctl service update"
        f" --reload-signal SIGNAL {name}`{alternative}, or run `swarmd restart {name}`"
    )


async def _send_all(control: Control, targets: list[tuple[api.Task, int]]) -> int:
    """Send each task its signal, print the results and return the exit status."""
    batches: defaultdict[tuple[str, int], list[str]] = defaultdict(list)
    for task, signum in targets:
        batches[task.node_id, signum].append(task.id)
    limit = asyncio.Semaphore(_MAX_CONCURRENT_NODES)
    results = await asyncio.gather(
        *(_send(control, node_id, ids, signum, limit) for (node_id, signum), ids in batches.items())
    )
    errors = {task_id: reason for result in results for task_id, reason in result.items()}
    for task_id, name in {task.id: display_name(task) for task, _ in targets}.items():
        if task_id in errors:
            lines = f"Error: {name}: {errors[task_id]}".splitlines()
            click.echo("\n  ".join(map(printable, lines)), err=True)
        else:
            click.echo(name)
    return 1 if errors else 0


async def _running_tasks(
    control: Control, selection: replicas.Selection, *, is_signal: bool = False
) -> list[api.Task]:
    """Return the tasks to reload. A signal also reaches those that are stopping."""
    selected = await replicas.selected_tasks(control, selection)
    running = [
        task
        for task in filter(tasks.is_running, selected)
        if tasks.is_wanted_job(task) or is_signal
    ]
    if not all(map(tasks.is_wanted_job, running)):  # the old tasks of a lost node never stop
        down = {node.id for node in await list_all(control, "node") if nodes.is_down(node)}
        running = [
            task for task in running if tasks.is_wanted_job(task) or task.node_id not in down
        ]
    if not running:
        replicas.require_started(selection.service)
        raise FailedPreconditionError(f"{selection.name} is not running")
    return sorted(running, key=lambda task: (task.slot, task.node_id))


async def _send(
    control: Control, node_id: str, task_ids: list[str], signum: int, limit: asyncio.Semaphore
) -> dict[str, str]:
    """Signal the tasks of one node, and return the errors by task ID."""
    from swarmd.rpc.node_calls import call_node  # noqa: PLC0415 - deferred for startup time

    request = SignalRequest(task_ids=task_ids, signal=signum).SerializeToString()
    try:
        async with limit:
            if signum == _RUN_COMMAND:
                reply = await call_node(
                    control.channel,
                    node_id,
                    reloads.OPERATION,
                    request,
                    timeout_seconds=_RELOAD_TIMEOUT,
                )
            else:
                reply = await call_node(control.channel, node_id, "signal", request)
    except SwarmError as error:
        return dict.fromkeys(task_ids, str(error))
    return dict(SignalReply.FromString(reply).errors)
