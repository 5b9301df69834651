"""swarmctl explain: why a task, a service or a node is as it is."""

import asyncio
import json
import time
from typing import Any, Final

import click
from google.protobuf.message import Message

from swarmd import api
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeRequest,
    ExplainServiceRequest,
    ExplainTaskRequest,
    Placement,
)
from swarmd.api.protos.journal_pb2 import ListJournalRequest, ListJournalResponse
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.condition import get_condition, usage_section
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import NameCache, display_name, list_tasks, resolve
from swarmd.ctl.commands.service.resume import get_suspensions
from swarmd.ctl.output import explanations
from swarmd.ctl.output.render import show_details, show_table, to_dict
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import check_listen_addresses, describe_last_failure
from swarmd.ctl.rollout.waiting import get_dependency_waits
from swarmd.errors import InvalidArgumentError, NotFoundError

_KINDS: Final = ("service", "node", "task")


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl explain web
    swarmctl explain web.3 --all-nodes
    swarmctl explain node-7 --format json
    """,
)
@click.argument("name", metavar="TASK|SERVICE|NODE")
@click.option(
    "--kind", type=click.Choice(_KINDS), help="Kind of object, where the name is ambiguous"
)
@click.option("--all-nodes", is_flag=True, help="Up to 1000 nodes in the table, and not 20")
@click.option(
    "--last", default=20, show_default=True, metavar="N", help="How many decisions to show"
)
@click.option(
    "--format", "form", type=click.Choice(("table", "json")), default="table", help="table, or json"
)
@with_control
async def explain(
    control: Control, name: str, *, kind: str | None, all_nodes: bool, last: int, form: str
) -> None:
    """Explain why a task waits, was restarted, moved or stopped; or why a node has no tasks

    For what waits, each of the scheduler's filters is asked about each node. What was decided
    before is in the manager's journal.
    """
    kind, one = await _subject(control, name, kind)
    most = 1000 if all_nodes else 20
    found, held, journal = await asyncio.gather(
        _ask(control, kind, one, most),
        _held(control, kind, one),
        _journal(control, kind, one, last),
    )
    if form == "json":
        facts = {kind: one, "explanation": found, "held": held, "journal": journal}
        click.echo(json.dumps({k: _plain(v) for k, v in facts.items()}, indent=2))
        return
    nodes = await NameCache(control).by_id("node")
    if kind == "task":
        _show_task(one, found, held, nodes)
    elif kind == "service":
        _show_service(one, found, held, await check_listen_addresses(control, one.spec))
    else:
        told = (await get_condition(control, [one.id])).nodes
        _show_node(one, found, usage_section(told[0]) if told else None)
    if kind != "node":
        tasks = [one] if kind == "task" else await list_tasks(control, service_ids=[one.id])
        if lines := await describe_last_failure(control, tasks):
            click.echo("\n" + "\n".join(lines))
    _show_journal(journal, nodes)


async def _subject(control: Control, name: str, kind: str | None) -> tuple[str, Any]:
    """Which kind of object that is, and the object; an exact name or id goes before a prefix."""
    found: list[tuple[str, Any]] = []
    for each in (kind,) if kind else _KINDS:
        try:
            one = await resolve(control, each, name)
        except NotFoundError:
            continue
        if name in (one.id, display_name(one)):
            return each, one
        found.append((each, one))
    if not found:
        raise NotFoundError(kind or "task, service or node", name)
    if len(found) > 1:
        kinds = " and ".join(each for each, _ in found)
        raise InvalidArgumentError(f"{name} begins the id of a {kinds}: give --kind, or more of it")
    return found[0]


async def _ask(control: Control, kind: str, one: Any, most: int) -> Any:
    if kind == "task":
        of_task = ExplainTaskRequest(task_id=one.id, max_nodes=most)
        return await control.explain.ExplainTask(of_task)
    if kind == "service":
        of_service = ExplainServiceRequest(service_id=one.id, max_nodes=most)
        return await control.explain.ExplainService(of_service)
    return await control.explain.ExplainNode(ExplainNodeRequest(node_id=one.id))


async def _held(control: Control, kind: str, one: Any) -> str:
    service_id = {"task": lambda: one.service_id, "service": lambda: one.id}.get(kind, str)()
    if not service_id:
        return ""
    if held := (await get_suspensions(control, [service_id])).get(service_id):
        return held
    if kind == "task":
        if one.desired_state != api.TaskState.READY:  # its service may be gone
            return ""
        one = await resolve(control, "service", service_id)
    return (await get_dependency_waits(control, [one])).get(service_id, "")


async def _journal(control: Control, kind: str, one: Any, last: int) -> ListJournalResponse:
    request = ListJournalRequest(**{f"{kind}_id": one.id}, limit=max(1, last))
    reply: ListJournalResponse = await control.journal.ListJournal(request)
    return reply


def _plain(value: Message | str) -> Any:
    return value if isinstance(value, str) else to_dict(value)


def _show_task(one: api.Task, found: Any, held: str, nodes: explanations.NodeNames) -> None:
    why = explanations.explain_state(one, found.placement, held, time.time())
    node = nodes.get(one.node_id, one.node_id)
    show_details(explanations.task_details(one, display_name(one), node, why))
    if found.waits:
        _show_verdicts(found.placement)


def _show_service(one: api.Service, found: Any, held: str, closed: list[str]) -> None:
    show_details(explanations.service_details(one, found, held) | {"Closed Ports": closed})
    for kind in found.waiting:
        why = kind.reason or "a node fits: the scheduler places them next"
        click.echo(f"\n{kind.alike} waiting, such as {kind.task_id}: {printable(why)}")
        _show_verdicts(kind)


def _show_node(one: api.Node, found: Any, used: dict[str, str] | None) -> None:
    show_details(explanations.node_details(one, found, used))
    if found.shares:
        click.echo()
        show_table(("service", "tasks", "CPU", "memory"), explanations.reservation_rows(found))
    if found.waiting:
        click.echo("\nWaiting tasks that this node cannot take:")
        show_table(("tasks", "such as", "why not here"), explanations.rejected_task_rows(found))


def _show_verdicts(placement: Placement) -> None:
    if placement.nodes:
        click.echo()
        show_table(*explanations.verdict_table(placement))
    if more := explanations.describe_omitted_nodes(placement):
        click.echo(more)


def _show_journal(journal: ListJournalResponse, nodes: explanations.NodeNames) -> None:
    if not journal.entries:
        return
    click.echo("\nDecisions, the newest last:" if journal.more else "\nDecisions:")
    rows = explanations.journal_rows(journal.entries, nodes)
    show_table(("when", "what", "about", "why"), rows)
