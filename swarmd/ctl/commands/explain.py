"""The `swarmctl explain` command."""

import asyncio
import json
import time
from typing import Any, Final

import click
from google.protobuf.message import Message

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeRequest,
    ExplainServiceRequest,
    ExplainTaskRequest,
    Placement,
)
from swarmd.api.protos.governor_pb2 import ListBreakersRequest
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.api.protos.stats_pb2 import StatsRequest
from swarmd.api.tasks import display_state
from swarmd.ctl.client import programs
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import NameCache, display_name, list_all, list_tasks, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.json_client import complete_names
from swarmd.ctl.output.render import echo_wrapped, show_details, show_table, to_dict
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.advice import check_listen_addresses, describe_failures
from swarmd.ctl.views import events, explanations, states
from swarmd.ctl.views.condition import get_condition, usage_section
from swarmd.errors import InvalidArgumentError, NotFoundError, SwarmError
from swarmd.rules.display import commits
from swarmd.rules.lifecycle import breakers
from swarmd.rules.program_names import Match
from swarmd.rules.replicas import failures

_KINDS: Final = ("service", "node", "task")
_STATS_SECONDS: Final = 2.0


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl explain web
    swarmctl explain --since yesterday shop
    swarmctl explain --trace --all-nodes web.3
    """,
)
@click.argument("name", shell_complete=complete_names)
@click.option("--since", help="Show events after a time (e.g. 10m, 03:00, yesterday)")
@click.option("--trace", is_flag=True, help="Show every decision of the manager instead of events")
@click.option("--kind", type=click.Choice(_KINDS), help="Type of object, if the name is ambiguous")
@click.option("--all-nodes", is_flag=True, help="Show up to 1000 nodes instead of 20")
@click.option(
    "--last",
    type=int,
    metavar="N",
    help="Number of rows to show (default: 20, or all with --since)",
)
@click.option(
    "--format",
    "output_format",
    type=click.Choice(("table", "json")),
    default="table",
    help="Output format",
)
@with_control
async def explain(
    control: Control,
    name: str,
    *,
    kind: str | None,
    all_nodes: bool,
    output_format: str,
    since: str | None,
    last: int | None,
    trace: bool,
) -> None:
    """Show what happened to a program, and why

    NAME is a stack, a service, a replica, a task or a node. For a program that cannot start, the
    output also has the reason why each node is unsuitable.
    """
    period = events.Period.parse(since, last)
    kind, subject = await _resolve_subject(control, name, kind)
    if kind == "stack":
        await _explain_stack(
            control, subject, period, needs_service=trace or output_format == "json"
        )
        return
    max_nodes = 1000 if all_nodes else 20
    service_id = subject.id if kind == "service" else getattr(subject, "service_id", "")
    explanation, state, journal = await asyncio.gather(
        _fetch_explanation(control, kind, subject, max_nodes),
        states.get_state(control, service_id, services.MAX_TASKS if kind == "task" else max_nodes),
        events.fetch_trace(control, kind, subject.id, period),
    )
    if output_format == "json":
        report = {
            kind: subject,
            "explanation": explanation,
            "held": await _describe_hold(control, subject, state),
            "state": state,
            "journal": journal,
        }
        click.echo(json.dumps({k: _to_json_value(v) for k, v in report.items()}, indent=2))
        return
    names = NameCache(control)
    if kind == "task":
        node = (await names.objects("node")).get(subject.node_id)
        _show_task(subject, explanation, state, node, trace=trace)
    elif kind == "service":
        _show_service(
            subject,
            explanation,
            state,
            await check_listen_addresses(control, subject.spec),
            trace=trace,
        )
    else:
        conditions = (await get_condition(control, [subject.id])).nodes
        _show_node(subject, explanation, usage_section(conditions[0]) if conditions else None)
    if kind != "node":
        await _show_problems(control, kind, subject, state)
    task_id = subject.id if kind == "task" else ""
    if kind == "node" and not trace:
        await events.show_for_node(control, subject, period)
    elif trace:
        events.show_trace(journal, await names.by_id("node"))
    else:
        await events.show(control, [service_id], period, task_id)


async def _show_problems(control: Control, kind: str, subject: Any, state: ServiceState) -> None:
    tasks = [subject] if kind == "task" else await list_tasks(control, service_ids=[subject.id])
    if kind == "service":
        _show_lines("Errors", explanations.step_errors(tasks))
    _show_lines("Memory", await _list_oom_kills(control, tasks))
    _show_lines(
        "Server problems", explanations.problem_lines(await list_all(control, "node"), tasks)
    )
    if kind == "task":
        state = ServiceState(
            name=subject.service_annotations.name,
            last_failure=failures.last(subject),
            first_failure=failures.first(subject),
        )
    if lines := await describe_failures(control, state):
        click.echo("\n" + "\n".join(lines))


async def _explain_stack(
    control: Control, match: Match, period: events.Period, *, needs_service: bool
) -> None:
    if needs_service:
        raise click.UsageError(f"{match.name} is a stack, but --trace and JSON need a service.")
    service_ids = [service.id for service in match.services]
    current = await states.get_states(control, service_ids)
    show_details({state.name: states.describe(state) for state in current})
    _show_lines("Commit", list(commits.describe_all(current)))
    await events.show(control, service_ids, period, stack=match.name)


async def _list_oom_kills(control: Control, tasks: list[api.Task]) -> list[str]:
    running = [task for task in tasks if task.status.state == api.TaskState.RUNNING]
    limited = [task for task in running if task.spec.resources.limits.memory_bytes]
    if not limited:
        return []
    from swarmd.rpc.task_stats import read_nodes  # noqa: PLC0415 - deferred for startup time

    request = StatsRequest(service_ids=[limited[0].service_id])
    node_ids = {task.node_id for task in limited}
    usage = await read_nodes(control.channel, node_ids, request, _STATS_SECONDS)
    return explanations.oom_lines(limited, usage.tasks)


async def _resolve_subject(control: Control, name: str, kind: str | None) -> tuple[str, Any]:
    """Return the matching kind and object, preferring an exact name or ID to an ID prefix."""
    matches: list[tuple[str, Any]] = []
    error: SwarmError = NotFoundError(kind or "program", name)
    for candidate_kind in (kind,) if kind else _KINDS:
        try:
            subject = await resolve(control, candidate_kind, name)
        except (NotFoundError, InvalidArgumentError) as failure:  # A name may begin many IDs.
            error = error if isinstance(failure, NotFoundError) else failure
            continue
        if name in (subject.id, display_name(subject)):
            return candidate_kind, subject
        matches.append((candidate_kind, subject))
    if kind != "node" and (match := await programs.find(control, name)):
        if match.is_stack:
            return "stack", match
        if match.name.lower() != name.lower():
            return await _resolve_subject(control, match.name, kind)
    if not matches or isinstance(error, InvalidArgumentError):
        raise error
    if len(matches) > 1:
        kinds = " and ".join(candidate_kind for candidate_kind, _ in matches)
        raise InvalidArgumentError(
            f"ID prefix {name} matches a {kinds}: use --kind or a longer prefix"
        )
    return matches[0]


async def _fetch_explanation(control: Control, kind: str, subject: Any, max_nodes: int) -> Any:
    if kind == "task":
        task_request = ExplainTaskRequest(task_id=subject.id, max_nodes=max_nodes)
        return await control.explain.ExplainTask(task_request)
    if kind == "service":
        service_request = ExplainServiceRequest(service_id=subject.id, max_nodes=max_nodes)
        return await control.explain.ExplainService(service_request)
    return await control.explain.ExplainNode(ExplainNodeRequest(node_id=subject.id))


async def _describe_hold(control: Control, subject: Any, state: ServiceState) -> str:
    """Return the JSON field `held`: the open circuit breaker, or the unmet dependencies."""
    if state.service_id:
        request = ListBreakersRequest(service_ids=[state.service_id])
        for breaker in (await control.governor.ListBreakers(request)).breakers:
            return breakers.describe(breaker, time.time())
    is_started = isinstance(subject, api.Task) and subject.desired_state != api.TaskState.READY
    return "" if is_started else state.dependency_wait


def _to_json_value(value: Message | str) -> Any:
    return value if isinstance(value, str) else to_dict(value)


def _show_task(
    task: api.Task, explanation: Any, service: ServiceState, node: api.Node | None, *, trace: bool
) -> None:
    reason = explanations.explain_state(task, explanation.placement, service)
    node_name, state = display_name(node) if node else task.node_id, display_state(task, node)
    details = explanations.task_details(task, display_name(task), node_name, reason, state)
    if not trace:
        del details["Message"]  # the state has the rest
    show_details(details)
    if explanation.waits:
        _show_verdicts(explanation.placement)


def _show_service(
    service: api.Service,
    explanation: Any,
    state: ServiceState,
    port_warnings: list[str],
    *,
    trace: bool,
) -> None:
    details = explanations.service_details(service, explanation, state)
    if not trace:
        del details["ID"], details["Mode"], details["Tasks"]
        if not (services.update_in_progress(service) or services.rollback_ended(service)):
            del details["Update"]  # the state has the rest
    show_details(details | {"Closed Ports": port_warnings})
    if rows := explanations.run_rows(service):
        click.echo()
        show_table(("time", "cause", "revision", "attempts", "duration", "outcome"), rows)
    for placement in explanation.waiting:
        reason = explanations.describe_placement(placement) or "it is about to start"
        click.echo()
        echo_wrapped(f"{placement.alike} waiting, such as {placement.task_id}: {reason}")
        _show_verdicts(placement)


def _show_node(node: api.Node, explanation: Any, usage: dict[str, str] | None) -> None:
    show_details(explanations.node_details(node, explanation, usage))
    if explanation.shares:
        click.echo()
        show_table(
            ("service", "tasks", "CPU", "memory"), explanations.reservation_rows(explanation)
        )
    if explanation.waiting:
        click.echo("\nPending tasks that cannot run on this node:")
        show_table(("tasks", "example", "reason"), explanations.rejected_task_rows(explanation))


def _show_lines(title: str, lines: list[str]) -> None:
    if lines:
        click.echo("\n  ".join([f"\n{title}:", *map(printable, lines)]))


def _show_verdicts(placement: Placement) -> None:
    if placement.node_count == len(placement.nodes) == 1:
        echo_wrapped(explanations.rejection_reason(placement.nodes[0]), "  ")
    elif placement.nodes:
        click.echo()
        show_table(*explanations.verdict_table(placement))
    if omitted := explanations.describe_omitted_nodes(placement):
        click.echo(omitted)
