"""Output of the task changes of `swarmctl plan` and `swarmctl service rebalance`."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import click

from swarmd.api.protos.maintenance_pb2 import TaskChange
from swarmd.ctl.output.render import show_table


def format_option(command: Callable[..., Any]) -> Callable[..., Any]:
    return click.option(
        "--format",
        "output_format",
        type=click.Choice(("table", "json")),
        default="table",
        help="Output format",
    )(command)


def to_rows(changes: Iterable[TaskChange], hostnames: Mapping[str, str]) -> list[dict[str, Any]]:
    """Return the changes in the form of the JSON output."""
    return [
        {
            "Service": change.service_name,
            "Slot": change.slot,
            "TaskID": change.task_id,
            "Action": TaskChange.Action.Name(change.action).lower(),
            "From": hostnames.get(change.from_node_id, change.from_node_id),
            "To": hostnames.get(change.to_node_id, change.to_node_id),
            "Reason": change.reason,
        }
        for change in changes
    ]


def show_rows(rows: Iterable[Mapping[str, Any]], *, with_reasons: bool) -> None:
    columns = ("Action", "From", "To", *(("Reason",) if with_reasons else ()))
    show_table(
        ("Task", *columns),
        [
            (f"{row['Service']}.{row['Slot'] or row['From']}", *(row[name] for name in columns))
            for row in rows
        ],
    )
