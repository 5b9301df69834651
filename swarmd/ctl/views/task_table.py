"""The task table of the `ps` commands, with each slot's history below its current task."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import conditions
from swarmd.api import tasks as api_tasks
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import NameCache
from swarmd.ctl.output.filtering import (
    Predicate,
    apply_filters,
    filter_option,
    has_label,
    matches_id,
)
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import (
    color_state,
    format_age,
    format_short_age,
    is_terminal,
    quiet_option,
)
from swarmd.ctl.views import states
from swarmd.ctl.views.rows import format_task_ports, natural_sort_key, short_image
from swarmd.rules.display.words import brief_error, counted

_TITLES: Final = {
    "ID": "ID",
    "Name": "NAME",
    "Image": "IMAGE",
    "Node": "NODE",
    "DesiredState": "DESIRED STATE",
    "CurrentState": "CURRENT STATE",
    "Error": "ERROR",
    "Ports": "PORTS",
}
_OPTIONAL_COLUMNS: Final = ("Image", "DesiredState", "Ports")  # hidden on narrow terminals
_SHORT_ID_LENGTH: Final = 12
_MAX_HEALTH_ERROR_LENGTH: Final = 120  # the cause follows a fixed prefix
_MAX_ERROR_LENGTH: Final = 30
_HISTORY_PREFIX: Final = r" \_ "


class NamedTask:
    """A task with its resolved name and node name, for filtering and sorting."""

    def __init__(
        self, task: api.Task, services: Mapping[str, str], nodes: Mapping[str, str]
    ) -> None:
        self.task = task
        self.id = task.id
        service = services.get(task.service_id, task.service_id)
        self.name = f"{service}.{task.slot or task.node_id}"
        self.node = nodes.get(task.node_id, task.node_id)

    def sort_key(self) -> Any:
        """Sort by name. Within a slot, put active tasks first, then the newest."""
        created, is_active = self.task.meta.created_at, api_tasks.is_wanted(self.task)
        return natural_sort_key(self.name), not is_active, -created.seconds, -created.nanos


def _matches_name(entry: NamedTask, value: str) -> bool:
    """Match a slot name such as `web.1` exactly, and a value without a dot as a substring."""
    if "." in value:
        return value in (entry.name, f"{entry.name}.{entry.id}")
    return value in entry.name


def _matches_desired_state(entry: NamedTask, value: str) -> bool:
    if value.upper() not in api.TaskState.keys():  # noqa: SIM118 - a protobuf enum, not a dict
        raise click.BadParameter(
            f"{value!r} is not a task state such as running, shutdown or accepted",
            param_hint="--filter",
        )
    return api_tasks.state_name(entry.task.desired_state) == value.upper()


FILTERS: Final[Mapping[str, Predicate]] = {
    "desired-state": _matches_desired_state,
    "id": matches_id,
    "label": lambda entry, value: has_label(entry.task.service_annotations.labels, value),
    "name": _matches_name,
    "node": lambda entry, value: (
        bool(entry.task.node_id) and value in (entry.node, entry.task.node_id)
    ),
}


def ps_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the flags shared by all `ps` commands."""
    for option in (
        filter_option(FILTERS),
        list_format_option,
        quiet_option,
        click.option("--no-trunc", is_flag=True, help="Show full IDs, errors and image digests"),
        click.option("--no-resolve", is_flag=True, help="Show IDs instead of names"),
    ):
        command = option(command)
    return command


async def show_ps(
    control: Control,
    tasks: Iterable[api.Task],
    service_ids: Sequence[str] = (),
    *,
    output_format: str,
    quiet: bool = False,
    no_trunc: bool = False,
    no_resolve: bool = False,
    filters: Sequence[str] = (),
) -> None:
    """Print tasks according to the flags from `ps_options`, and the problems of their services."""
    names = NameCache(control)
    services, nodes = await names.by_id("service"), await names.by_id("node")
    named = [NamedTask(task, services, nodes) for task in tasks]
    selected = sorted(apply_filters(named, filters, FILTERS), key=NamedTask.sort_key)
    if no_resolve:
        selected = [NamedTask(entry.task, {}, {}) for entry in selected]
    indent = _HISTORY_PREFIX if output_format.startswith("table") else ""
    brief = is_terminal() and output_format == "table" and not no_trunc
    node_objects = await names.objects("node")
    owners = service_ids or [entry.task.service_id for entry in selected]
    is_table = output_format == "table" and not quiet
    current = await states.get_states(control, owners if is_table else (), len(named))
    releases = {item.task_id: item.release for state in current for item in state.replicas}
    rows, previous_name = [], ""
    for entry in selected:
        row = _row(
            entry,
            node_objects.get(entry.task.node_id),
            releases.get(entry.id, ""),
            no_trunc=no_trunc,
            brief=brief,
        )
        row["Name"] = f"{indent}{entry.name}" if entry.name == previous_name else entry.name
        rows.append(row)
        previous_name = entry.name
    tasks = [entry.task for entry in selected]
    show_list(
        output_format,
        _TITLES,
        rows,
        objects=tasks,
        optional_columns=_OPTIONAL_COLUMNS,
        quiet=quiet,
        no_trunc=no_trunc,
    )
    states.print_notes(current)


def _row(
    entry: NamedTask,
    node: api.Node | None = None,
    release: str = "",
    *,
    no_trunc: bool,
    brief: bool,
) -> dict[str, Any]:
    """Build a table row. `brief` selects the terminal format: short ages and untruncated errors."""
    task, status = entry.task, entry.task.status
    # The message of a pinned task ends with the command that releases it.
    is_unhealthy = api_tasks.impairment(task) is api_tasks.Impairment.UNHEALTHY
    limit = _MAX_HEALTH_ERROR_LENGTH if is_unhealthy else _MAX_ERROR_LENGTH
    is_whole = no_trunc or conditions.waits_for_node(status)
    error = status.err if is_whole else _truncate_error(status.err, limit)
    age = format_short_age if brief else format_age
    # An impaired task keeps the timestamp of its start.
    detail = "" if api_tasks.impairment(task, node) else age(status.timestamp)
    if count := conditions.local_restarts(status):
        detail += f" ({counted(count, 'local restart')})"
    detail += release and f" ({release})"
    image = task.spec.container.image
    return {
        "ID": entry.id if no_trunc else entry.id[:_SHORT_ID_LENGTH],
        "Image": image if no_trunc else short_image(image),
        "Node": entry.node,
        "DesiredState": api_tasks.state_name(task.desired_state).title(),
        "CurrentState": color_state(api_tasks.display_state(task, node).title(), detail.lstrip()),
        "Error": brief_error(status.err) if brief else f'"{error}"' if error else "",
        "Ports": format_task_ports(task),
    }


def _truncate_error(text: str, limit: int) -> str:
    line = " ".join(text.split())
    return line if len(line) <= limit else line[: limit - 1] + "…"
