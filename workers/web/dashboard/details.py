"""Data for the details panel of a service or node: tasks, placement, journal and logs."""

import itertools
import json
import re
from collections.abc import AsyncGenerator, Sequence
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeRequest,
    ExplainNodeResponse,
    ExplainServiceRequest,
    ExplainServiceResponse,
    NodeVerdict,
    Placement,
)
from swarmd.api.protos.explain_pb2_grpc import ExplainStub
from swarmd.api.protos.journal_pb2 import JournalEntry, ListJournalRequest
from swarmd.api.protos.journal_pb2_grpc import JournalStub
from swarmd.api.protos.programs_pb2 import ListEventsRequest
from swarmd.api.protos.programs_pb2_grpc import ProgramsStub
from swarmd.rules.display import journal
from swarmd.rules.replicas import failures
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_blocks import Origin
from workers.web.cluster import Cluster
from workers.web.dashboard.views import View

MAX_JOURNAL_ENTRIES: Final = 60
_MAX_FAILURE_EVENTS: Final = 2  # of which one is reserved for a failure
_SPEC_VERSION: Final = re.compile(r"^to version [0-9]+(: )?| to version [0-9]+")
_MAX_TASKS: Final = 200
_MAX_NODES: Final = 1000
_BACKLOG_LINES: Final = 2000  # as many as the page keeps
_MIN_TAIL_LINES: Final = 10
_MAX_LINE_BYTES: Final = 8192
_MAX_CACHED_REPLICAS: Final = 200_000


async def describe_service(
    cluster: Cluster, channel: aio.Channel, service_id: str, cached: Sequence[api.Task] | None
) -> View:
    """Return the details of a service. Its tasks are fetched unless they are `cached`."""
    task_list = (
        cached if cached is not None else await cluster.list("task", service_ids=[service_id])
    )
    explanation = ExplainServiceResponse()
    if any(task.status.state == api.TaskState.PENDING for task in task_list):
        explanation = await ExplainStub(channel).ExplainService(
            ExplainServiceRequest(service_id=service_id, max_nodes=_MAX_NODES)
        )
    return {
        "tasks": await _task_views(cluster, task_list),
        "count": len(task_list),
        "waiting": [placement_view(placement) for placement in explanation.waiting],
        "journal": await list_journal(channel, service_id=service_id),
        "said": await _error_lines(channel, service_id, task_list),
    }


async def _error_lines(
    channel: aio.Channel, service_id: str, task_list: Sequence[api.Task]
) -> dict[str, str]:
    """Return the line of output that explains each recent failure, by task ID."""
    if not any(map(failures.last, task_list)):
        return {}
    request = ListEventsRequest(service_ids=[service_id], limit=_MAX_FAILURE_EVENTS)
    stub: Any = ProgramsStub(channel)
    events = (await stub.ListEvents(request)).events
    return {task.id: event.said for event in events if event.said for task in event.entry.tasks}


async def describe_node(
    cluster: Cluster,
    channel: aio.Channel,
    node_id: str,
    cached: Sequence[api.Task] | None,
    *,
    explain: bool,
) -> View:
    """Return the details of a node, and with `explain` the pending tasks that it cannot run."""
    task_list = cached if cached is not None else await cluster.list("task", node_ids=[node_id])
    explanation = ExplainNodeResponse()
    if explain:
        explanation = await ExplainStub(channel).ExplainNode(ExplainNodeRequest(node_id=node_id))
    return {
        "tasks": await _task_views(cluster, task_list),
        "count": len(task_list),
        "waiting": [],
        "closed": explanation.closed,
        "refused": [
            [placement.alike, placement.reason or placement.said]
            for placement in explanation.waiting
        ],
        "ports": list(explanation.host_ports),
        "journal": await list_journal(channel, node_id=node_id),
    }


async def list_journal(channel: aio.Channel, **subject: str) -> list[View]:
    """Return the most recent journal entries, newest first."""
    request = ListJournalRequest(limit=MAX_JOURNAL_ENTRIES, **subject)
    reply = await JournalStub(channel).ListJournal(request)
    return [entry_view(entry) for entry in reversed(reply.entries)]


def entry_view(entry: JournalEntry) -> View:
    return {
        "at": times.seconds(entry.at),
        "what": entry.what,
        "why": entry.why,
        "event": journal.display_event(entry),
        # The page numbers releases by their revisions only.
        "reason": _SPEC_VERSION.sub("", entry.why, count=1),
        "service": entry.service_name,
        "node": entry.node_id,
        "count": entry.task_count,
    }


async def _task_views(cluster: Cluster, task_list: Sequence[api.Task]) -> list[View]:
    """List active tasks by slot, followed by finished tasks with the most recent first."""
    # A task on a down node has that in its status only until it is replaced.
    is_replaced = any(
        tasks.is_running(task) and not tasks.is_wanted_job(task) for task in task_list
    )
    nodes = {node.id: node for node in await cluster.list("node")} if is_replaced else {}
    ordered = sorted(
        task_list,
        key=lambda task: (
            (0, task.slot, task.node_id)
            if not tasks.is_terminal(task)
            else (1, -times.seconds(task.status.timestamp), "")
        ),
    )
    return [
        {
            "id": task.id,
            "service": task.service_annotations.name,
            "slot": task.slot,
            "node": task.node_id,
            "state": tasks.display_state(task, nodes.get(task.node_id)).lower(),
            "over": tasks.is_terminal(task),
            "version": task.spec_version.index,
            "since": times.seconds(task.status.timestamp),
            "error": task.status.err,
        }
        for task in ordered[:_MAX_TASKS]
    ]


def placement_view(placement: Placement) -> View:
    """Describe a placement attempt, listing each node under the first filter that rejects it."""
    rejections: dict[str, list[tuple[str, str]]] = {}
    for verdict in placement.nodes:
        for result in verdict.filters:
            rejections.setdefault(result.filter, [])
        if rejection := _first_rejection(verdict):
            rejections[rejection[0]].append((verdict.hostname or verdict.node_id, rejection[1]))
    return {
        "alike": placement.alike,
        "reason": placement.reason or placement.said,
        "nodes": placement.node_count,
        "fitting": placement.fitting_count,
        "filters": [[name, _group_by_reason(rejected)] for name, rejected in rejections.items()],
    }


def _first_rejection(verdict: NodeVerdict) -> tuple[str, str] | None:
    return next(
        ((result.filter, result.detail) for result in verdict.filters if not result.passes), None
    )


def _group_by_reason(rejected: list[tuple[str, str]]) -> list[tuple[str, list[str]]]:
    """Group rejected nodes by reason, with the largest group first."""
    ordered = sorted(rejected, key=lambda pair: pair[1])
    groups = itertools.groupby(ordered, key=lambda pair: pair[1])
    reasons = [(reason, [name for name, _ in group]) for reason, group in groups]
    return sorted(reasons, key=lambda pair: -len(pair[1]))


async def stream_logs(cluster: Cluster, service_id: str) -> AsyncGenerator[bytes, None]:
    """Follow a service's logs as JSON lines. The page sorts them by time."""
    replicas = {
        task.id: _replica(task) for task in await cluster.list("task", service_ids=[service_id])
    }
    tail = max(_MIN_TAIL_LINES, _BACKLOG_LINES // max(1, len(replicas)))
    options = api.LogSubscriptionOptions(follow=True, tail=-1 - tail)
    log_blocks.accept(options)
    selector = api.LogSelector(service_ids=[service_id])
    stream: Any = cluster.logs.SubscribeLogs(
        api.SubscribeLogsRequest(selector=selector, options=options)
    )
    try:
        async for reply in stream:
            lines: list[bytes] = []
            for passage in itertools.chain.from_iterable(map(log_blocks.unpack, reply.messages)):
                task_id = passage.origin.task_id
                if task_id not in replicas:
                    if len(replicas) > _MAX_CACHED_REPLICAS:
                        replicas.clear()
                    replicas[task_id] = await _find_replica(cluster, passage.origin)
                lines += (
                    _log_line(line, passage.nanos, replicas[task_id]) for line in passage.lines()
                )
            if lines:
                yield b"".join(lines)
    finally:
        stream.cancel()


def _replica(task: api.Task) -> str:
    return str(task.slot or task.node_id[:8])


async def _find_replica(cluster: Cluster, origin: Origin) -> str:
    if (slot := origin.removed_slot) is not None:
        return str(slot or origin.node_id[:8])
    task = await cluster.get("task", origin.task_id)
    return _replica(task) if task else origin.task_id[:8]


def _log_line(data: bytes, nanos: int, replica: str) -> bytes:
    text = data[:_MAX_LINE_BYTES].decode(errors="replace").rstrip("\n")
    text += "…" if len(data) > _MAX_LINE_BYTES else ""
    line = {"at": nanos / times.NANOS, "task": replica, "text": text}
    return json.dumps(line).encode() + b"\n"
