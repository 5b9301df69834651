"""The `swarmctl stats` command."""

from collections.abc import Callable, Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import tasks as task_helpers
from swarmd.api.nodes import is_down, is_foreign
from swarmd.api.protos.stats_pb2 import StatsRequest, TaskStats
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import format_duration, format_size, is_terminal
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.views import states
from swarmd.ctl.views.explanations import oom_lines
from swarmd.errors import NotFoundError

_COLUMNS: Final = {
    "ID": "ID",
    "Name": "NAME",
    "Node": "NODE",
    "CPUPerc": "CPU %",
    "MemUsage": "MEM USAGE / LIMIT",
    "MemPerc": "MEM %",
    "PIDs": "PIDS",
    "Uptime": "UPTIME",
    "Restarts": "RESTARTS",
    "CPUSeconds": "CPU SECONDS",
    "MemBytes": "MEM BYTES",
    "UptimeSeconds": "UPTIME SECONDS",
    "OOMKills": "OOM KILLS",
}
_DEFAULT_COLUMNS: Final = tuple(_COLUMNS)[1:9]
_SORT_KEYS: Final[Mapping[str, Callable[[TaskStats], float]]] = {
    "name": lambda _: 0,
    "cpu": lambda stats: -stats.cpu_percent,
    "memory": lambda stats: -stats.memory_bytes,
    "restarts": lambda stats: -stats.restarts,
}
_WINDOW_SECONDS: Final = 1.0
_WATCH_WINDOW_SECONDS: Final = 2.0
_MAX_WARNINGS: Final = 10


@click.command(cls=SwarmCommand, examples="swarmctl stats --watch --sort memory web worker.2")
@click.argument("names", metavar="[SERVICE|TASK]...", nargs=-1)
@click.option("--node", "node_names", multiple=True, help="Only show the tasks on this node")
@click.option(
    "--sort",
    type=click.Choice(tuple(_SORT_KEYS)),
    default="name",
    help="Sort by name, or with the highest value first",
)
@click.option("-w", "--watch", is_flag=True, help="Refresh every two seconds until interrupted")
@click.option("--no-stream", is_flag=True, hidden=True, expose_value=False)  # as in `docker stats`
@list_format_option
@with_control
async def stats(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """Show the CPU use, memory use, uptime and restarts of running tasks

    100% CPU is one core. The exit status is 1 if a node could not report its tasks. Docker
    Engine nodes never can, so they count only if you name a service, task or node.
    """
    from swarmd.rpc.task_stats import read_nodes  # noqa: PLC0415 - deferred for startup time

    targets = [await _resolve_target(control, name) for name in names]
    node_ids = [(await resolve(control, "node", name)).id for name in flags["node_names"]]
    request = StatsRequest(
        service_ids=sorted({service_id for service_id, _ in targets}),
        cpu_window_seconds=_WATCH_WINDOW_SECONDS if flags["watch"] else _WINDOW_SECONDS,
    )
    while True:
        listed = await list_tasks(control, service_ids=request.service_ids, node_ids=node_ids)
        tasks = [task for task in listed if _is_selected(task, targets)]
        reading = read_nodes(control.channel, {task.node_id for task in tasks}, request)
        result = await (_paced(reading) if flags["watch"] else reading)
        members = await list_all(control, "node")
        hostnames = {node.id: display_name(node) for node in members}
        if flags["watch"] and is_terminal():
            click.clear()
        _show(tasks, result.tasks, {} if control.settings.no_resolve else hostnames, flags)
        if flags["output_format"] == "table":
            states.print_notes(await states.get_states(control, request.service_ids))
        errors = sorted(set(map(str, result.errors.values())))
        for error in [*errors, *oom_lines(tasks, result.tasks)][:_MAX_WARNINGS]:
            warn(printable_text(error))
        if not flags["watch"]:
            engines = (node.id for node in members if is_foreign(node) and not is_down(node))
            return int(bool(result.errors.keys() - set(() if targets or node_ids else engines)))


async def _paced(reading: Any) -> Any:
    """Take at least one window, even if no node has anything to measure."""
    import asyncio  # noqa: PLC0415 - deferred for startup time

    return (await asyncio.gather(reading, asyncio.sleep(_WATCH_WINDOW_SECONDS)))[0]


async def _resolve_target(control: Control, name: str) -> tuple[str, str]:
    """Return a service ID and, for a task, the name of its replica."""
    try:
        return (await resolve(control, "service", name)).id, ""
    except NotFoundError:
        try:
            task = await resolve(control, "task", name)
        except NotFoundError:
            raise NotFoundError("service or task", name) from None
        return task.service_id, display_name(task)


def _is_selected(task: api.Task, targets: list[tuple[str, str]]) -> bool:
    is_started = task.status.state in (api.TaskState.STARTING, api.TaskState.RUNNING)
    matches = ((task.service_id, replica) in targets for replica in ("", display_name(task)))
    return is_started and task_helpers.belongs_to_service(task) and (not targets or any(matches))


def _show(
    tasks: list[api.Task],
    results: Mapping[str, TaskStats],
    hostnames: Mapping[str, str],
    flags: Mapping[str, Any],
) -> None:
    # A task that was replaced stays RUNNING in the store for as long as its node is down.
    tasks = [task for task in tasks if task.id in results or task_helpers.is_wanted_job(task)]
    tasks.sort(
        key=lambda task: (
            _SORT_KEYS[flags["sort"]](results.get(task.id, TaskStats())),
            task.service_annotations.name,
            task.slot,
            hostnames.get(task.node_id, ""),
        )
    )
    rows = [_row(task, results.get(task.id), hostnames) for task in tasks]
    show_list(
        flags["output_format"],
        _COLUMNS,
        rows,
        objects=[results[task.id] for task in tasks if task.id in results],
        default_columns=_DEFAULT_COLUMNS,
        optional_columns=("PIDs", "MemPerc"),
    )


def _row(task: api.Task, usage: TaskStats | None, hostnames: Mapping[str, str]) -> dict[str, Any]:
    node = hostnames.get(task.node_id) or task.node_id
    replica = task.slot or node
    identity = {"ID": task.id, "Name": f"{task.service_annotations.name}.{replica}", "Node": node}
    if usage is None:
        return dict.fromkeys(_COLUMNS, "--") | identity
    return identity | {
        "CPUPerc": f"{usage.cpu_percent:.2f}%",
        "MemUsage": f"{format_size(usage.memory_bytes)} / {format_size(usage.memory_limit_bytes)}",
        "MemPerc": f"{usage.memory_bytes / max(1, usage.memory_limit_bytes):.2%}",
        "PIDs": str(usage.processes),
        "Uptime": format_duration(usage.uptime_seconds),
        "Restarts": str(usage.restarts),
        "CPUSeconds": f"{usage.cpu_seconds:.2f}",
        "MemBytes": str(usage.memory_bytes),
        "UptimeSeconds": f"{usage.uptime_seconds:.0f}",
        "OOMKills": str(usage.oom_kills),
    }
