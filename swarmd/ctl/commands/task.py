"""swarmctl task: what runs where, since when, and why not."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import click

from swarmd import api
from swarmd.api import tasks as questions
from swarmd.api.enums import enum_name
from swarmd.ctl.click_extensions import AliasedGroup, SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import NameCache, display_name, list_all, list_tasks, resolve
from swarmd.ctl.commands.service.logs import logs_options, show_logs
from swarmd.ctl.completion import complete_names, name_arguments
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
from swarmd.ctl.output.rows import brief_error
from swarmd.ctl.output.task_table import FILTERS, NamedTask, ps_options, show_ps

_State = api.TaskState
_SHOWN_ERROR = 60
_MOST_SHOWN = 100
_MOST_KINDS = 10
_MOST_ALIKE = 2
_SPARE = ("Image", "DesiredState")  # on a narrow terminal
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
    """Task management"""


@task.command(
    examples="""
    swarmctl task ls --all
    swarmctl task ls --filter node=worker1 --format '{{.Name}} {{.CurrentState}}'
    """
)
@click.option(
    "-a", "--all", "all_tasks", is_flag=True, help="Show all tasks, not just those that run"
)
@filter_option(FILTERS)
@quiet_option
@list_format_option
@with_control
async def ls(
    control: Control, all_tasks: bool, filters: tuple[str, ...], quiet: bool, form: str
) -> None:
    """List tasks"""
    all_tasks = all_tasks or any(text.startswith("desired-state=") for text in filters)
    tasks = _wanted(await list_all(control, "task"), all_tasks=all_tasks)
    if filters:
        names = NameCache(control)
        nodes, services = await names.by_id("node"), await names.by_id("service")
        named = [NamedTask(one, services, nodes) for one in tasks]
        tasks = [one.task for one in apply_filters(named, filters, FILTERS)]
    await show_tasks(control, tasks, all_tasks=True, form=form, quiet=quiet)


async def show_task_summary(
    control: Control, tasks: Sequence[api.Task], owner: str, *, all_tasks: bool
) -> None:
    """Below a page: all of them or, of very many, counts and those that do not run as they should.

    `owner` is the command that lists the others.
    """
    wanted = _wanted(tasks, all_tasks=all_tasks)
    if all_tasks or len(wanted) <= _MOST_SHOWN:
        await show_tasks(control, wanted, all_tasks=all_tasks)
        return
    counts = Counter(questions.state_name(one.status.state).lower() for one in wanted)
    said = ", ".join(f"{count} {name}" for name, count in counts.most_common())
    click.echo(f"{len(wanted)} tasks: {said}; {owner} lists them")
    odd = [one for one in wanted if one.status.state != _State.RUNNING or one.status.err]
    shown = sample_tasks(odd)
    if shown:
        click.echo()
        await show_tasks(control, shown, all_tasks=all_tasks)
    if len(odd) > len(shown):
        click.echo(f"… and {len(odd) - len(shown)} more like these")


def sample_tasks(odd: Iterable[api.Task]) -> list[api.Task]:
    """A few of each state and error; errors first."""
    alike: defaultdict[tuple[int, str], list[api.Task]] = defaultdict(list)
    for one in odd:
        alike[one.status.state, one.status.err].append(one)
    kinds = sorted(alike.values(), key=lambda kind: (not kind[0].status.err, len(kind)))
    return [one for kind in kinds[:_MOST_KINDS] for one in kind[:_MOST_ALIKE]]


async def show_tasks(
    control: Control,
    tasks: Iterable[api.Task],
    *,
    all_tasks: bool,
    form: str = "table",
    quiet: bool = False,
) -> None:
    """The table of tasks that every noun shows: by service and slot, the newest first."""
    found, names = _wanted(tasks, all_tasks=all_tasks), NameCache(control)
    nodes = {} if quiet else await names.by_id("node")
    services = {} if quiet else await names.by_id("service")
    brief = is_terminal() and form == "table"
    rows = [_row(one, nodes, services, brief=brief) for one in found]
    show_list(form, _TITLES, rows, objects=found, optional_columns=_SPARE, quiet=quiet)


def _wanted(tasks: Iterable[api.Task], *, all_tasks: bool) -> list[api.Task]:
    shown = [one for one in tasks if all_tasks or one.desired_state <= _State.RUNNING]
    return sorted(shown, key=_order)


def _order(one: api.Task) -> tuple[Any, ...]:
    created = one.meta.created_at
    place = (
        one.service_annotations.name,
        one.service_id,
        one.slot,
        one.node_id if not one.slot else "",
    )
    return (*place, -created.seconds, -created.nanos)


def _row(
    one: api.Task, nodes: dict[str, str], services: dict[str, str], *, brief: bool
) -> dict[str, Any]:
    """`brief` is for terminals, which show an error in full."""
    service = services.get(one.service_id, one.service_id)
    age = format_short_age if brief else format_age
    return {
        "ID": one.id,
        "Name": f"{service}.{one.slot or one.node_id}",
        "Image": one.spec.container.image,
        "DesiredState": enum_name(_State, one.desired_state),
        "CurrentState": color_state(enum_name(_State, one.status.state), age(one.status.timestamp)),
        "Node": nodes.get(one.node_id, one.node_id),
        "Error": brief_error(one.status.err) if brief else _short(one.status.err),
    }


def _short(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _SHOWN_ERROR else line[: _SHOWN_ERROR - 1] + "…"


@click.command(cls=SwarmCommand, examples="swarmctl ps web worker")
@click.argument("names", metavar="[SERVICE]...", nargs=-1, shell_complete=complete_names("service"))
@ps_options
@with_control
async def ps(control: Control, names: tuple[str, ...], **flags: Any) -> None:
    """List the tasks that run, or all of services, those before them too"""
    if names:
        services = [(await resolve(control, "service", name)).id for name in names]
        found = await list_tasks(control, service_ids=services)
    else:
        found = _wanted(await list_all(control, "task"), all_tasks=False)
    await show_ps(control, found, **flags)


@task.command(examples="swarmctl task inspect web.1")
@click.argument("names", metavar="TASK...", **name_arguments("task"))
@inspect_format_option
@with_control
async def inspect(control: Control, names: tuple[str, ...], form: str, pretty: bool) -> None:
    """Inspect tasks, and those before them in their slots"""
    found = [await resolve(control, "task", name) for name in names]
    if not pretty and form != "pretty":
        show_objects(form, found)
        return
    for one in found:
        show_details(await _page(control, one))
        await _show_siblings(control, one)


async def _show_siblings(control: Control, one: api.Task) -> None:
    if not one.service_id:
        return
    tasks = await list_tasks(control, service_ids=[one.service_id])
    siblings = [each for each in tasks if _place(each) == _place(one)]
    if len(siblings) > 1:
        click.echo("\nTasks of the same slot:")
        await show_tasks(control, siblings, all_tasks=True)


def _place(one: api.Task) -> tuple[int, str]:
    return one.slot, "" if one.slot else one.node_id


async def _page(control: Control, one: api.Task) -> dict[str, Any]:
    nodes = await NameCache(control).by_id("node")
    status, container = one.status, one.status.container
    spec = one.spec.container
    return {
        "ID": one.id,
        "Name": display_name(one),
        "Slot": one.slot or None,
        "Status": {
            "Desired State": enum_name(_State, one.desired_state),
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
        "Node": nodes.get(one.node_id, one.node_id),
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
        found = await resolve(control, "task", name)
        await control.api.RemoveTask(api.RemoveTaskRequest(task_id=found.id))
        click.echo(found.id)


@task.command()
@click.argument("names", metavar="TASK...", **name_arguments("task"))
@logs_options
@with_control
async def logs(control: Control, names: tuple[str, ...], **flags: Any) -> int:
    """Show what tasks print"""
    return await show_logs(control, ["task"], names, **flags)
