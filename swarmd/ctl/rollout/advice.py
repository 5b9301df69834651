"""Explain why a service has not converged, and suggest commands to fix it."""

import contextlib
from collections import defaultdict, deque
from collections.abc import Collection, Mapping
from itertools import chain
from typing import Final

from swarmd import api
from swarmd.api import services, times
from swarmd.api import tasks as api_tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.explain_pb2 import ExplainServiceRequest, NodeVerdict, Placement
from swarmd.api.protos.states_pb2 import ServiceState
from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_tasks
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable
from swarmd.ctl.views.explanations import problem_lines
from swarmd.ctl.views.states import get_state
from swarmd.rules import labels
from swarmd.rules.display import errors
from swarmd.rules.display.words import counted
from swarmd.rules.networking import listening
from swarmd.rules.releases import canaries
from swarmd.rules.releases.reports import summarize
from swarmd.rules.releases.verdicts import Progress
from swarmd.rules.replicas import failures
from swarmd.rules.runtime import log_blocks
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.placement_keys import unmet

_MAX_LOG_LINES: Final = 5
_OPTIONAL_SECONDS: Final = 3.0  # logs and node problems must not delay the result for long
_MAX_NODES: Final = 3
_INACTIVE: Final = ("drained", "paused")
_Update = api.UpdateStatus.UpdateState


async def check_constraints(control: Control, placement: api.Placement) -> list[str]:
    """Return a warning for each constraint on a label or node that does not exist yet."""
    if not list(unmet(placement, ())):
        return []
    return list(unmet(placement, await list_all(control, "node")))


async def check_listen_addresses(control: Control, spec: api.ServiceSpec) -> list[str]:
    """Return a warning for each port that is bound to an address that no node has."""
    if {labels.LISTEN, labels.DOMAINS}.isdisjoint(spec.annotations.labels):
        return []
    return list(listening.bind_warnings(spec, await list_all(control, "node")))


async def explain_wait(control: Control, service: api.Service, progress: Progress) -> str:
    """Explain in one line why a service is waiting, with scheduler details if no node fits."""
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    if progress.goal == "built":  # The service has no task of the release yet.
        return "; ".join(progress.reasons) or "its release is being built"
    if dependency_wait := (await get_state(control, service.id)).dependency_wait:
        return dependency_wait
    if not progress.reasons:
        states = {state.lower(): count for state, count in progress.states.items()}
        others = [f"{count} {state}" for state, count in states.items() if state != progress.goal]
        summary = ", ".join((summarize(service, progress), *others))
        return "; ".join((summary, *await list_node_problems(control, [service.id])))
    name = service.spec.annotations.name
    with contextlib.suppress(aio.AioRpcError):
        request = ExplainServiceRequest(service_id=service.id, max_nodes=_MAX_NODES)
        explanation = await control.explain.ExplainService(request)
        if explanation.waiting and explanation.waiting[0].reason:
            return explain_placement(name, explanation.waiting[0])
    return f"{'; '.join(progress.reasons)} (swarmctl explain {name})"


async def list_node_problems(control: Control, service_ids: Collection[str]) -> list[str]:
    """Describe the problems of nodes that have repeated failures and concern the services."""
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    with contextlib.suppress(aio.AioRpcError, TimeoutError):
        async with time_limit(_OPTIONAL_SECONDS):
            failing = [
                node
                for node in (await list_all(control, "node") if service_ids else ())
                if any(kind.is_repeated_failure for kind in node_problems.of(node))
            ]
            tasks = await list_tasks(control, service_ids=list(service_ids)) if failing else []
            lines = problem_lines(failing, list(filter(api_tasks.is_wanted_job, tasks)))
            return lines[:_MAX_NODES]
    return []


def explain_placement(name: str, placement: Placement) -> str:
    """Explain why no node accepts the service's tasks, and suggest a command."""
    if TaskCondition.PINNED.is_text(placement.reason):
        return errors.describe(placement.reason)
    if not placement.nodes:
        reasons = errors.describe_rejections(placement.reason)
        return f"cannot start: {reasons} (swarmctl explain {name})"
    hosts_by_reason: defaultdict[str, list[str]] = defaultdict(list)
    for node in placement.nodes:
        hosts_by_reason[_rejection_reason(node)].append(node.hostname)
    inactive = [host for detail in _INACTIVE for host in hosts_by_reason.get(detail, ())]
    command = f"node activate {inactive[0]}" if inactive else f"explain {name}"
    reasons = "; ".join(_describe_nodes(hosts, detail) for detail, hosts in hosts_by_reason.items())
    omitted = placement.node_count - len(placement.nodes)
    suffix = f"; and {omitted} more" if omitted > 0 else ""
    return f"cannot start: {reasons}{suffix} (swarmctl {command})"


def _rejection_reason(node: NodeVerdict) -> str:
    return "; ".join(result.detail or result.filter for result in node.filters if not result.passes)


def _describe_nodes(hosts: list[str], detail: str) -> str:
    names = ", ".join(hosts)
    if detail in (*_INACTIVE, "down"):
        return f"{names} {'is' if len(hosts) == 1 else 'are'} {detail}"
    return f"{names}: {detail}"


async def describe_recovery(
    control: Control, service: api.Service, progress: Progress, *, is_scaling: bool = False
) -> list[str]:
    """Return lines with what still runs after a failure, and with suggested commands."""
    lines = []
    if services.update_paused(service) and (old := await _count_old_replicas(control, service)):
        still = "still runs" if old == 1 else "still run"
        lines.append(
            f"{old} of {counted(progress.desired, 'replica')} {still} the previous version."
        )
    commands = _suggest_commands(service, is_scaling=is_scaling)
    width = max(map(len, commands))
    return [*lines, *(f"  {command:<{width}}   {purpose}" for command, purpose in commands.items())]


async def _count_old_replicas(control: Control, service: api.Service) -> int:
    """Count the running tasks of other versions, even in slots where a replacement is waiting."""
    return sum(
        api_tasks.is_running(task)
        and api_tasks.is_wanted(task)
        and task.spec_version.index != service.spec_version.index
        for task in await list_tasks(control, service_ids=[service.id])
    )


async def describe_failures(control: Control, state: ServiceState) -> list[str]:
    """Return lines with the error and output of the last failure, and of a retried job's first."""
    lines = []
    for title, failure in (("First", state.first_failure), ("Last", state.last_failure)):
        if failure.task_id:
            name = f"{state.name}.{failure.slot}" if failure.slot else state.name
            age = format_age(times.timestamp(failure.at))
            headline = f"{title} failure: {name}{failures.describe(failure.err)}, {age}"
            lines += await with_output(control, printable(headline), failure)
    return lines


async def with_output(control: Control, headline: str, failure: failures.Failure) -> list[str]:
    output = await fetch_log_tail(control, failure.task_id) if failure.has_output else []
    return [headline, *(f"  | {line}" for line in output)]


def _suggest_commands(service: api.Service, *, is_scaling: bool) -> Mapping[str, str]:
    name = service.spec.annotations.name
    if is_scaling and not services.update_paused(service):  # a rollback would undo another change
        return {f"swarmctl explain {name}": "show details"}
    rolled_back = services.rollback_ended(service)
    can_roll_back = service.HasField("previous_spec") and not services.is_job(service)
    if service.update_status.state == _Update.ROLLBACK_PAUSED:
        can_roll_back = False  # there is no update left to undo
    commands = {f"swarmctl service rollback {name}": "undo the update"} if can_roll_back else {}
    if services.update_paused(service) and not canaries.is_active(service):
        commands[f"swarmctl service update --force {name}"] = "try again"
    commands[f"swarmctl explain {name}"] = "show details"
    if not can_roll_back and not rolled_back:
        commands[f"swarmd rm {name}"] = "remove the service"
    return commands


async def fetch_log_tail(
    control: Control, task_id: str, seconds: float = _OPTIONAL_SECONDS
) -> list[str]:
    """Fetch the task's last log lines, giving up on an error or timeout."""
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    request = api.SubscribeLogsRequest(
        selector=api.LogSelector(task_ids=[task_id]),
        options=api.LogSubscriptionOptions(tail=-_MAX_LOG_LINES - 1),
    )
    log_blocks.accept(request.options)
    lines: deque[str] = deque(maxlen=_MAX_LOG_LINES)
    with contextlib.suppress(aio.AioRpcError, TimeoutError):
        async with time_limit(seconds):
            async for response in control.logs.SubscribeLogs(request):
                for passage in chain.from_iterable(map(log_blocks.unpack, response.messages)):
                    lines += passage.excerpts()
    return [printable(line.expandtabs()) for line in lines]
