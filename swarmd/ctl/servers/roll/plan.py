"""Choose the order of the nodes, and print what a roll will do."""

import textwrap
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.maintenance_pb2 import Holding, PlanResponse, TaskChange
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.holdings import read_optional
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.output.table import printable
from swarmd.ctl.servers.logins import NodeHost
from swarmd.ctl.servers.roll import draining, health
from swarmd.ctl.servers.roll.job import Job
from swarmd.rpc.rolls import Position
from swarmd.rules.display.words import counted

_WIDTH: Final = 80


def remaining(members: Iterable[api.Node], position: Position) -> list[api.Node]:
    """Return the nodes that are left: an interrupted one, followers, workers and the leader."""
    return sorted(
        (
            node
            for node in members
            if not (node.id in position.finished or health.why_skipped(node))
        ),
        key=lambda node: (
            node.id != position.node_id,
            node.manager_status.leader,
            not nodes.is_manager(node),
            display_name(node),
        ),
    )


def show_line(text: str, indent: int = 0) -> None:
    lines = textwrap.wrap(
        printable(text), _WIDTH - indent, break_long_words=False, break_on_hyphens=False
    )
    click.echo(textwrap.indent("\n".join(lines), " " * indent))


async def show(
    control: Control,
    job: Job,
    position: Position,
    members: Sequence[api.Node],
    targets: Sequence[tuple[api.Node, NodeHost]],
) -> None:
    """Print the steps, each node with the replicas that will be down, and the exceptions."""
    states = await health.read_services(control)
    expected = position.running | health.count_working(states)
    show_line(f"Plan for {counted(len(targets), 'node')}: {', '.join(_steps(job))}")
    for number, (node, server) in enumerate(targets, 1):
        role = "manager" if nodes.is_manager(node) else "worker"
        role = "leader" if node.manager_status.leader else role
        versions = " to ".join(dict.fromkeys((server.running, job.version or server.installed)))
        show_line(f"{number}. {display_name(node)} ({role}, {versions}, {server.shell.label})", 2)
        if job.reboot:
            response = await draining.predict(control, node.id)
            for line in _effects(response, expected, await read_optional(control, node.id)):
                show_line(line, 5)
    if not job.reboot:
        show_line("No node is drained, and swarmd stops no replica.")
    for node in members:
        reason = "it is already done" if node.id in position.finished else health.why_skipped(node)
        if reason:
            show_line(f"{display_name(node)} is skipped: {reason}.")
    for item in states:
        if item.has_problem and item.service_id not in expected:
            show_line(f"{item.name} is already {item.state}, so the roll does not wait for it.")


def replica_name(change: TaskChange) -> str:
    return f"{change.service_name}.{change.slot}" if change.slot else change.service_name


def _steps(job: Job) -> Iterator[str]:
    if job.reboot:
        yield "drain"
    if job.package:
        yield f"install swarmd {job.package.version}"
    if job.command:
        yield f"run `{job.command}`"
    if job.reboot or job.package:
        yield "reboot" if job.reboot else "restart swarmd"


def _effects(
    response: PlanResponse, service_ids: Collection[str], held: Iterable[Holding]
) -> Iterator[str]:
    def names(*actions: int) -> list[str]:
        return [
            replica_name(item)
            for item in response.changes
            if item.action in actions and item.service_id in service_ids
        ]

    groups = {
        "moves": names(TaskChange.MOVE),
        "down during the reboot": names(TaskChange.UNAVAILABLE, TaskChange.STOP),
        "affected": [item.service_name for item in response.affected],
        "only here": [
            item.description
            for item in held
            if item.kind not in (Holding.QUORUM, Holding.UNUSED_DATA)
        ],
    }
    yield from (f"{title}: {', '.join(items)}" for title, items in groups.items() if items)
    yield from dict.fromkeys(
        f"note on {item.service_name}: {item.reason}"
        for item in response.changes
        if item.action == TaskChange.MOVE and item.reason
    )
