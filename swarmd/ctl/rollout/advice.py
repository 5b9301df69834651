"""What to tell of a service that is not as it was asked to be: the reason, and what helps."""

import contextlib
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

from swarmd import api
from swarmd.api import labels, listening
from swarmd.api import services as questions
from swarmd.api import tasks as task_questions
from swarmd.api.placement_keys import unmet
from swarmd.api.protos.explain_pb2 import ExplainServiceRequest, NodeVerdict, Placement
from swarmd.api.words import counted
from swarmd.clock import time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import NameCache, display_name, list_all
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.progress import summarize
from swarmd.ctl.rollout.verdicts import Progress
from swarmd.ctl.rollout.waiting import get_dependency_waits

_LAST_LINES: Final = 5
_SECONDS: Final = 3.0  # further advice must not delay the answer
_MOST_NODES: Final = 3
_CLOSED: Final = ("drained", "paused")
_Update = api.UpdateStatus.UpdateState
_NON_ZERO: Final = re.compile(r"non-zero exit \((\d+)\)(.*)$", re.DOTALL)
_WENT_BACK: Final = (_Update.ROLLBACK_COMPLETED, _Update.ROLLBACK_PAUSED)
_WHAT: Final = {
    _Update.PAUSED: "update paused",
    _Update.ROLLBACK_PAUSED: "rollback paused",
    _Update.ROLLBACK_COMPLETED: "update failed, and was rolled back",
}


async def check_constraints(control: Control, placement: api.Placement) -> list[str]:
    """A sentence for each constraint that waits for a label or a node that is still to come."""
    if not list(unmet(placement, ())):
        return []
    return list(unmet(placement, await list_all(control, "node")))


async def check_listen_addresses(control: Control, spec: api.ServiceSpec) -> list[str]:
    """A sentence for each port that is to be open at an address that no node has."""
    if labels.LISTEN not in spec.annotations.labels:
        return []
    return list(listening.bind_warnings(spec, await list_all(control, "node")))


async def explain_wait(control: Control, service: api.Service, progress: Progress) -> str:
    """The reason in one line; where no node fits, the scheduler's verdict on the nodes."""
    from grpc import aio  # noqa: PLC0415  lists do without it

    if waits := (await get_dependency_waits(control, [service])).get(service.id):
        return waits
    if not progress.reasons:
        states = {one.lower(): count for one, count in progress.states.items()}
        others = [f"{count} {one}" for one, count in states.items() if one != progress.goal]
        return ", ".join((summarize(service, progress), *others))
    name = service.spec.annotations.name
    with contextlib.suppress(aio.AioRpcError):
        request = ExplainServiceRequest(service_id=service.id, max_nodes=_MOST_NODES)
        found = await control.explain.ExplainService(request)
        if found.waiting and found.waiting[0].reason:
            return f"no suitable node: {explain_placement(name, found.waiting[0])}"
    return f"{'; '.join(progress.reasons)} (swarmctl explain {name})"


def explain_placement(name: str, placement: Placement) -> str:
    """Why no node takes the tasks of the service called that, and the command that helps."""
    if placement.reason.startswith(task_questions.PINNED_TO):
        return placement.reason
    if not placement.nodes:
        return f"{placement.reason} (swarmctl explain {name})"
    against: defaultdict[str, list[str]] = defaultdict(list)
    for node in placement.nodes:
        against[_against(node)].append(node.hostname)
    closed = [host for detail in _CLOSED for host in against.get(detail, ())]
    helps = f"node activate {closed[0]}" if closed else f"explain {name}"
    reasons = "; ".join(_of_nodes(hosts, detail) for detail, hosts in against.items())
    more = placement.node_count - len(placement.nodes)
    rest = f"; and {more} more" if more > 0 else ""
    return f"{placement.reason}: {reasons}{rest} (swarmctl {helps})"


def _against(node: NodeVerdict) -> str:
    return "; ".join(one.detail or one.filter for one in node.filters if not one.passes)


def _of_nodes(hosts: list[str], detail: str) -> str:
    names = ", ".join(hosts)
    if detail in (*_CLOSED, "down"):
        return f"{names} {'is' if len(hosts) == 1 else 'are'} {detail}"
    return f"{names}: {detail}"


async def explain_failure(control: Control, service: api.Service, progress: Progress) -> list[str]:
    """What failed, the last that it printed, and the way back, a line each."""
    task = progress.failed_task
    name = service.spec.annotations.name
    what = _WHAT.get(service.update_status.state, "service failed")
    reason = "; ".join(progress.reasons)
    lines = [f"{name}: {what}: {reason}"]
    if task:
        lines = [f"{name}: {what}: {await _called(control, service, task)}{_end(task, reason)}"]
        lines += [f"  | {one}" for one in await _last_output(control, task)]
    if (old := progress.converged - progress.updated) > 0 and questions.update_paused(service):
        still = "still runs" if old == 1 else "still run"
        lines.append(f"{old} of {counted(progress.desired, 'replica')} {still} the version before.")
    ways = _ways_on(service)
    width = max(map(len, ways))
    return [*lines, *(f"  {command:<{width}}   {why}" for command, why in ways.items())]


async def describe_last_failure(control: Control, tasks: Iterable[api.Task]) -> list[str]:
    """How the newest of these that failed did so, and the last that it printed."""
    failed = [one for one in tasks if one.status.state == api.TaskState.FAILED]
    if not failed:
        return []
    task = max(failed, key=task_questions.since)
    when = format_age(task.status.timestamp)
    head = printable(f"Last failure: {display_name(task)}{_end(task, '')}, {when}")
    return [head, *(f"  | {one}" for one in await _last_output(control, task))]


async def _called(control: Control, service: api.Service, task: api.Task) -> str:
    """web.1, or web on worker1 where each node has one."""
    name = service.spec.annotations.name
    if not questions.is_per_node(service):
        return f"{name}.{task.slot}"
    names = await NameCache(control).by_id("node")
    return f"{name} on {names.get(task.node_id, task.node_id)}"


def _end(task: api.Task, reason: str) -> str:
    if task.status.state == api.TaskState.COMPLETE and task.id in reason:
        return " ended with 0 soon after its start"
    error = task.status.err or reason
    exited = _NON_ZERO.search(error)
    return f" exited with {exited[1]}{exited[2]}" if exited else f": {error}"


def _ways_on(service: api.Service) -> Mapping[str, str]:
    name = service.spec.annotations.name
    went_back = service.update_status.state in _WENT_BACK
    can_go_back = service.HasField("previous_spec") and not questions.is_job(service)
    if service.update_status.state == _Update.ROLLBACK_PAUSED:
        can_go_back = False  # that would be forward again, to what failed first
    ways = {f"swarmctl service rollback {name}": "go back"} if can_go_back else {}
    ways[f"swarmctl explain {name}"] = "every decision"
    if not can_go_back and not went_back:
        ways[f"swarmctl service rm {name}"] = "take it away"
    return ways


async def _last_output(control: Control, task: api.Task) -> list[str]:
    """The last lines that the task printed; none where they cannot be had soon."""
    from grpc import aio  # noqa: PLC0415  lists do without it

    if task.status.state == api.TaskState.REJECTED:
        return []  # it never ran
    request = api.SubscribeLogsRequest(
        selector=api.LogSelector(task_ids=[task.id]),
        options=api.LogSubscriptionOptions(tail=-_LAST_LINES - 1),
    )
    data = bytearray()
    with contextlib.suppress(aio.AioRpcError, TimeoutError):
        async with time_limit(_SECONDS):
            async for reply in control.logs.SubscribeLogs(request):
                data += b"".join(one.data for one in reply.messages)
    return last_lines(data.decode(errors="replace").splitlines())


def last_lines(lines: Iterable[str]) -> list[str]:
    """The lines that are not blank, made safe for a terminal."""
    return [printable(one.expandtabs()) for one in lines if one.strip()][-_LAST_LINES:]
