"""The `swarmctl plan` command."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import click

from swarmd.api.protos.maintenance_pb2 import Holding, PlanRequest, PlanResponse
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.holdings import read_optional
from swarmd.ctl.client.resolve import NameCache, list_all, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.completion import complete_names
from swarmd.ctl.output import task_changes
from swarmd.ctl.output.filtering import has_label
from swarmd.ctl.output.render import echo_untrusted, to_json
from swarmd.errors import ExitStatus, InvalidArgumentError

_SCALE: Final = re.compile(r"(.+)=([0-9]{1,18})")


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl plan --drain worker1
    swarmctl plan --lose-label rack=a
    swarmctl plan --scale web=20 --lose worker2 --format json
    """,
)
@click.option(
    "--drain",
    metavar="NODE",
    multiple=True,
    shell_complete=complete_names("node"),
    help="Drain a node",
)
@click.option(
    "--lose",
    metavar="NODE",
    multiple=True,
    shell_complete=complete_names("node"),
    help="Lose a node",
)
@click.option(
    "--lose-label",
    metavar="KEY[=VALUE]",
    multiple=True,
    help="Lose all nodes with this node label",
)
@click.option("--scale", metavar="SERVICE=REPLICAS", multiple=True, help="Scale a service")
@task_changes.format_option
@with_control
async def plan(
    control: Control,
    *,
    drain: tuple[str, ...],
    lose: tuple[str, ...],
    lose_label: tuple[str, ...],
    scale: tuple[str, ...],
    output_format: str,
) -> int:
    """Show what would happen if nodes were drained or lost, or services scaled

    The scheduler runs on a copy of the cluster, so nothing changes. Flags can be repeated and
    combined. The exit status is 4 if a replica would be unavailable or the managers would lose
    their quorum.
    """
    if not (drain or lose or lose_label or scale):
        raise click.UsageError("specify --drain, --lose, --lose-label or --scale")
    request = PlanRequest(
        replicas=await _parse_scale(control, scale),
        drained_node_ids=[(await resolve(control, "node", name)).id for name in drain],
        lost_node_ids=[(await resolve(control, "node", name)).id for name in lose],
    )
    for label in lose_label:
        request.lost_node_ids.extend(await _find_labelled(control, label))
    response: PlanResponse = await control.maintenance.Plan(request)
    rows = task_changes.to_rows(response.changes, await NameCache(control).by_id("node"))
    fits = not response.loses_quorum and all(row["Action"] != "unavailable" for row in rows)
    held = await _read_holdings(control, request)
    if output_format == "json":
        document = {"OK": fits, "LosesQuorum": response.loses_quorum, "Changes": rows}
        affected = [
            {"Service": item.service_name, "DependsOn": list(item.dependencies)}
            for item in response.affected
        ]
        echo_untrusted(to_json(document | {"Affected": affected, "Holdings": held}, indent=2))
    else:
        _show(rows, response, held)
    return ExitStatus.CLEAN if fits else ExitStatus.DEGRADED


async def _parse_scale(control: Control, texts: Iterable[str]) -> dict[str, int]:
    replicas: dict[str, int] = {}
    for text in texts:
        if (match := _SCALE.fullmatch(text)) is None:
            raise click.BadParameter(f"{text!r} is not SERVICE=REPLICAS", param_hint="--scale")
        service = await resolve(control, "service", match[1])
        if service.id in replicas:
            raise click.BadParameter(f"{match[1]} is given twice", param_hint="--scale")
        replicas[service.id] = int(match[2])
    return replicas


async def _find_labelled(control: Control, label: str) -> list[str]:
    members = await list_all(control, "node")
    key = label.removeprefix("node.labels.")
    matches = [node.id for node in members if has_label(node.spec.annotations.labels, key)]
    if not matches:
        raise InvalidArgumentError(
            f"no node has the label {label!r}: add it with swarmctl node update --label-add"
        )
    return matches


async def _read_holdings(control: Control, request: PlanRequest) -> list[dict[str, str]]:
    """Describe what exists only on the drained and lost nodes."""
    rows, names = [], await NameCache(control).by_id("node")
    for node_id in dict.fromkeys((*request.drained_node_ids, *request.lost_node_ids)):
        for item in await read_optional(control, node_id):
            if item.kind == Holding.QUORUM or (
                item.kind == Holding.UPLOAD and node_id not in request.lost_node_ids
            ):
                continue
            kind = Holding.Kind.Name(item.kind).lower()
            row = {"Node": names.get(node_id, node_id), "Kind": kind, "Name": item.name}
            rows.append(row | {"Description": item.description})
    return rows


def _show(
    rows: Sequence[Mapping[str, Any]], response: PlanResponse, held: Sequence[Mapping[str, str]]
) -> None:
    if rows:
        task_changes.show_rows(rows, with_reasons=True)
    for item in response.affected:
        names = ", ".join(item.dependencies)
        echo_untrusted(
            f"{item.service_name} is affected: it depends on {names}, which would be down"
        )
    for row in held:
        echo_untrusted(f"Only {row['Node']} has {row['Description']}")
    counts = Counter(row["Action"] for row in rows)
    click.echo(
        f"{counts['move']} to move, {counts['start']} to start, {counts['stop']} to stop,"
        f" {counts['unavailable']} unavailable",
        err=True,
    )
    if response.loses_quorum:
        click.echo(
            "The managers would lose their quorum: no task is replaced until it is restored",
            err=True,
        )
