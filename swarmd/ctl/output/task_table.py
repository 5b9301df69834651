"""Tasks as `docker service ps` shows them: the newest of each slot, those before it below."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import restarts
from swarmd.api import tasks as questions
from swarmd.api.words import counted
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
from swarmd.ctl.output.rows import brief_error, format_task_ports, natural_sort_key, short_image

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
_SPARE: Final = ("Image", "DesiredState", "Ports")  # on a narrow terminal
_SHORT_ID: Final = 12
_SHORT_ERROR: Final = 30
_BEFORE: Final = r" \_ "


class NamedTask:
    """A task, and what it and its node are called; filters look at it."""

    def __init__(
        self, task: api.Task, services: Mapping[str, str], nodes: Mapping[str, str]
    ) -> None:
        self.task = task
        self.id = task.id
        service = services.get(task.service_id, task.service_id)
        self.name = f"{service}.{task.slot or task.node_id}"
        self.node = nodes.get(task.node_id, task.node_id)

    def sort_key(self) -> Any:
        """By name; in a slot first those that are wanted, then the newest."""
        created, wanted = self.task.meta.created_at, questions.is_wanted(self.task)
        return natural_sort_key(self.name), not wanted, -created.seconds, -created.nanos


def _is_named(one: NamedTask, wanted: str) -> bool:
    """web.1 is that slot, web every task with that in its name."""
    if "." in wanted:
        return wanted in (one.name, f"{one.name}.{one.id}")
    return wanted in one.name


def _desires(one: NamedTask, wanted: str) -> bool:
    if wanted.upper() not in api.TaskState.keys():  # noqa: SIM118 - an enum, no dict
        raise click.BadParameter(
            f"{wanted!r} is not a task state such as running, shutdown or accepted",
            param_hint="--filter",
        )
    return questions.state_name(one.task.desired_state) == wanted.upper()


FILTERS: Final[Mapping[str, Predicate]] = {
    "desired-state": _desires,
    "id": matches_id,
    "label": lambda one, wanted: has_label(one.task.service_annotations.labels, wanted),
    "name": _is_named,
    "node": lambda one, wanted: bool(one.task.node_id) and wanted in (one.node, one.task.node_id),
}


def ps_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The flags of every `ps`."""
    for option in (
        filter_option(FILTERS),
        list_format_option,
        quiet_option,
        click.option("--no-trunc", is_flag=True, help="Show ids, errors and digests whole"),
        click.option("--no-resolve", is_flag=True, help="Do not map ids to names"),
    ):
        command = option(command)
    return command


async def show_ps(
    control: Control,
    tasks: Iterable[api.Task],
    *,
    form: str,
    quiet: bool = False,
    no_trunc: bool = False,
    no_resolve: bool = False,
    filters: Sequence[str] = (),
) -> None:
    """Show these tasks as the flags of `ps_options` say."""
    names = NameCache(control)
    services, nodes = await names.by_id("service"), await names.by_id("node")
    named = [NamedTask(one, services, nodes) for one in tasks]
    wanted = sorted(apply_filters(named, filters, FILTERS), key=NamedTask.sort_key)
    if no_resolve:
        wanted = [NamedTask(entry.task, {}, {}) for entry in wanted]
    indent = _BEFORE if form.startswith("table") else ""
    brief = is_terminal() and form == "table" and not no_trunc
    rows, last = [], ""
    for one in wanted:
        row = _row(one, whole=no_trunc, brief=brief)
        row["Name"] = f"{indent}{one.name}" if one.name == last else one.name
        rows.append(row)
        last = one.name
    tasks = [one.task for one in wanted]
    show_list(
        form, _TITLES, rows, objects=tasks, optional_columns=_SPARE, quiet=quiet, no_trunc=no_trunc
    )


def _row(one: NamedTask, *, whole: bool, brief: bool) -> dict[str, Any]:
    """`brief` is for terminals, which show an error in full."""
    task, status = one.task, one.task.status
    # The message of a pinned task ends with the command that releases it.
    error = (
        status.err if whole or status.err.startswith(questions.PINNED_TO) else _short(status.err)
    )
    age = format_short_age if brief else format_age
    detail = age(status.timestamp)
    if count := restarts.local_restarts(status):
        detail += f" ({counted(count, 'local restart')})"
    image = task.spec.container.image
    return {
        "ID": one.id if whole else one.id[:_SHORT_ID],
        "Image": image if whole else short_image(image),
        "Node": one.node,
        "DesiredState": questions.state_name(task.desired_state).title(),
        "CurrentState": color_state(questions.state_name(status.state).title(), detail),
        "Error": brief_error(status.err) if brief else f'"{error}"' if error else "",
        "Ports": format_task_ports(task),
    }


def _short(text: str) -> str:
    line = " ".join(text.split())
    return line if len(line) <= _SHORT_ERROR else line[: _SHORT_ERROR - 1] + "…"
