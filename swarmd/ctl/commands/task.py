"""The `swarmctl task` and `swarmctl ps` commands."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import click

from swarmd import api
from swarmd.api import tasks as api_tasks
from swarmd.api.enums import enum_name
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import NameCache, display_name, list_all, list_tasks, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup, SwarmCommand
from swarmd.ctl.completion import complete_names, name_arguments
from swarmd.ctl.logs.streaming import logs_options, show_logs
from swarmd.ctl.output.filtering import apply_filters, filter_option
from swarmd.ctl.output.formats import (
    inspect_format_option,
    list_format_option,
    show_list,
    show_objects,
)
from swarmd.ctl.output.render import (
    color_state,
    format_age,
    format_short_age,
    is_terminal,
    quiet_option,
    show_details,
)
from swarmd.ctl.views.task_table import FILTERS, NamedTask, ps_options, show_ps
from swarmd.rules.display.words import brief_error

_State = api.TaskState
_MAX_ERROR_LENGTH = 60
_MAX_LISTED_TASKS = 100
_MAX_SAMPLE_GROUPS = 10
_MAX_SAMPLES_PER_GROUP = 2
_OPTIONAL_COLUMNS = ("Image", "DesiredState")  # hidden on narrow terminals
_TITLES = {
    "ID": "ID",
    "Name": "TASK",
    "Image": "IMAGE",
    "DesiredState": "DESIRED STATE",
    "CurrentState": "LAST STATE",
    "Node": "NODE",
    "Error": "ERROR",
}


@click.group(cls=AliasedGroup)
def task() -> None:
    """Manage tasks"""


@task.command(
    examples="""
    swarmctl task ls --all
    swarmctl task ls --filter node=worker1 --format '{{.Name}} {{.CurrentState}}'
    """
)
@click.option("-a", "--all", "all_tasks", is_flag=True, help="Include stopped tasks")
@filter_option(FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(
    control: Control, all_tasks: bool, filters: tuple[str, ...], quiet: bool, output_format: str
) -> None:
    """List tasks"""
    all_tasks = all_tasks or any(text.startswith("desired-state=") for text in filters)
    tasks = _select_tasks(await list_all(control, "task"), all_tasks=all_tasks)
    if filters:
        names = NameCache(control)
        nodes, services = await names.by_id("node"), await names.by_id("service")
        named = [NamedTask(task, services, nodes) for task in tasks]
        tasks = [entry.task for entry in apply_filters(named, filters, FILTERS)]
    await show_tasks(control, tasks, all_tasks=True, output_format=output_format, quiet=quiet)


async def show_task_summary(
    control: Control, tasks: Sequence[api.Task], list_command: str, *, all_tasks: bool
) -> None:
    """Print the task table that follows the details of a service or node.

    If there are too many tasks, print counts and a sample of the abnormal ones, and refer the user
    to `list_command` for the full list.
    """
    selected = _select_tasks(tasks, all_tasks=all_tasks)
    if all_tasks or len(selected) <= _MAX_LISTED_TASKS:
        await show_tasks(control, selected, all_tasks=all_tasks)
        return
    counts = Counter(api_tasks.display_state(task).lower() for task in selected)
    summary = ", ".join(f"{count} {name}" for name, count in counts.most_common())
    click.echo(f"{len(selected)} tasks: {summary}; run {list_command} to list them")
    abnormal = [task for task in selected if not api_tasks.is_serving(task) or task.status.err]
    samples = sample_tasks(abnormal)
    if samples:
        click.echo()
        await show_tasks(control, samples, all_tasks=all_tasks)
    if len(abnormal) > len(samples):
        click.echo(f"… and {len(abnormal) - len(samples)} more like these")


def sample_tasks(abnormal: Iterable[api.Task]) -> list[api.Task]:
    """Pick a few tasks for each combination of state and error, with errors first."""
    by_status: defaultdict[tuple[int, str], list[api.Task]] = defaultdict(list)
    for task in abnormal:
        by_status[task.status.state, task.status.err].append(task)
    groups = sorted(by_status.values(), key=lambda group: (not group[0].status.err, len(group)))
    return [
        task for group in groups[:_MAX_SAMPLE_GROUPS] for task in group[:_MAX_SAMPLES_PER_GROUP]
    ]


async def show_tasks(
    control: Control,
    tasks: Iterable[api.Task],
    *,
    all_tasks: bool,
    output_format: str = "table",
    quiet: bool = False,
) -> None:
    """Print tasks sorted by service and slot, newest first."""
    selected, names = _select_tasks(tasks, all_tasks=all_tasks), NameCache(control)
    nodes = {} if quiet else await names.objects("node")
    services = {} if quiet else await names.by_id("service")
    brief = is_terminal() and output_format == "table"
    rows = [_row(task, nodes, services, brief=brief) for task in selected]
    show_list(
        output_format,
        _TITLES,
        rows,
        objects=selected,
        optional_columns=_OPTIONAL_COLUMNS,
        quiet=quiet,
    )


def _select_tasks(tasks: Iterable[api.Task], *, all_tasks: bool) -> list[api.Task]:
    selected = [task for task in tasks if all_tasks or task.desired_state <= _State.RUNNING]
    return sorted(selected, key=_sort_key)


def _sort_key(task: api.Task) -> tuple[Any, ...]:
    created = task.meta.created_at
    slot = (
        task.service_annotations.name,
        task.service_id,
        task.slot,
        task.node_id if not task.slot else "",
    )
    return (*slot, -created.seconds, -created.nanos)


def _row(
    task: api.Task, nodes: dict[str, api.Node], services: dict[str, str], *, brief: bool
) -> dict[str, Any]:
    """Build a table row. `brief` selects the terminal format: short ages and untruncated errors."""
    service = services.get(task.service_id, task.service_id)
    node = nodes.get(task.node_id)
    age = format_short_age if brief else format_age
    return {
        "ID": task.id,
        "Name": f"{service}.{task.slot or task.node_id}",
        "Image": task.spec.container.image,
        "DesiredState": enum_name(_State, task.desired_state),
        "CurrentState": color_state(
            api_tasks.display_state(task, node),
            "" if api_tasks.impairment(task, node) else age(task.status.timestamp),
        ),
        "Node": display_name(node) if node else task.node_id,
        "Error": brief_error(task.status.err) if brief else _truncate_error(task.status.err),
    }


def _truncate_error(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _MAX_ERROR_LENGTH else line[: _MAX_ERROR_LENGTH - 1] + "…"


@click.command(cls=SwarmCommand, examples="swarmctl ps web worker")
@click.argument("names", metavar="[SERVICE]...", nargs=-1, shell_complete=complete_names("service"))
@ps_options
@with_control
async def ps(control: Control, names: tuple[str, ...], **flags: Any) -> None:
    """List active tasks, or the tasks of services

    If you specify services, the list includes their previous tasks.
    """
    if names:
        services = [(await resolve(control, "service", name)).id for name in names]
        selected = await list_tasks(control, service_ids=services)
    else:
        selected = _select_tasks(await list_all(control, "task"), all_tasks=False)
    await show_ps(control, selected, **flags)


@task.command(examples="swarmctl task inspect web.1")
@click.argument("names", metavar="TASK...", **name_arguments("task"))
@inspect_format_option
@with_control
async def inspect(
    control: Control, names: tuple[str, ...], output_format: str, pretty: bool
) -> None:
    """Show the details and slot history of tasks"""
    selected = [await resolve(control, "task", name) for name in names]
    if not pretty and output_format != "pretty":
        show_objects(output_format, selected)
        return
    for task in selected:
        show_details(await _details(control, task))
        await _show_slot_history(control, task)


async def _show_slot_history(control: Control, task: api.Task) -> None:
    if not task.service_id:
        return
    tasks = await list_tasks(control, service_ids=[task.service_id])
    history = [other for other in tasks if _slot_key(other) == _slot_key(task)]
    if len(history) > 1:
        click.echo("\nTasks in the same slot:")
        await show_tasks(control, history, all_tasks=True)


def _slot_key(task: api.Task) -> tuple[int, str]:
    return task.slot, "" if task.slot else task.node_id


async def _details(control: Control, task: api.Task) -> dict[str, Any]:
    nodes = await NameCache(control).by_id("node")
    status, container = task.status, task.status.container
    spec = task.spec.container
    return {
        "ID": task.id,
        "Name": display_name(task),
        "Slot": task.slot or None,
        "Status": {
            "Desired State": enum_name(_State, task.desired_state),
            "Last State": color_state(enum_name(_State, status.state)),
            "Timestamp": status.timestamp.ToJsonString() if status.timestamp.seconds else "",
            "Message": status.message,
            "Error": status.err,
            "ContainerID": container.container_id,
            "Pid": container.pid or None,
            "ExitCode": str(container.exit_code) if status.state > _State.RUNNING else None,
            "Ports": [
                f"0.0.0.0:{port.published_port}->{port.target_port}/"
                f"{enum_name(api.PortConfig.Protocol, port.protocol).lower()}"
                for port in status.port_status.ports
            ],
        },
        "Node": nodes.get(task.node_id, task.node_id),
        "Spec": {
            "Image": spec.image,
            "Command": " ".join(spec.command),
            "Args": list(spec.args),
            "Env": list(spec.env),
            "Secrets": [f"{ref.secret_name}:{ref.file.name}" for ref in spec.secrets],
            "Configs": [f"{ref.config_name}:{ref.file.name}" for ref in spec.configs],
        },
    }


@task.command()
@click.argument("names", metavar="TASK...", **name_arguments("task"))
@with_control
async def remove(control: Control, names: tuple[str, ...]) -> None:
    """Remove tasks"""
    for name in names:
        task = await resolve(control, "task", name)
        await control.api.RemoveTask(api.RemoveTaskRequest(task_id=task.id))
        click.echo(task.id)


@task.command()
@click.argument("names", metavar="TASK...", **name_arguments("task"))
@logs_options
@with_control
async def logs(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """Show the logs of tasks"""
    return await show_logs(control, ["task"], names, **flags)
