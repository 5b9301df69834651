"""Data for the details panel of a service or node: tasks, placement and events."""

import itertools
import re
from collections.abc import Sequence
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
from swarmd.api.protos.programs_pb2 import ListEventsRequest, ProgramEvent
from swarmd.api.protos.programs_pb2_grpc import ProgramsStub
from swarmd.rules.display import journal, words
from workers.web.cluster import Cluster
from workers.web.dashboard.views import View

MAX_JOURNAL_ENTRIES: Final = 60
_SPEC_VERSION: Final = re.compile(r"^to version [0-9]+(: )?| to version [0-9]+")
_MAX_TASKS: Final = 200
_MAX_NODES: Final = 1000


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
    stub: Any = ProgramsStub(channel)
    request = ListEventsRequest(service_ids=[service_id], limit=MAX_JOURNAL_ENTRIES)
    events = (await stub.ListEvents(request)).events
    return {
        "tasks": await _task_views(cluster, task_list),
        "count": len(task_list),
        "waiting": [placement_view(placement) for placement in explanation.waiting],
        "journal": [_event_view(event) for event in reversed(events)],
        "said": {task.id: event.said for event in events for task in event.entry.tasks},
    }


def _event_view(event: ProgramEvent) -> View:
    """Return a row of `swarmd explain`. The page shows `first` in the browser's time zone."""
    return {
        "at": times.seconds(event.entry.at),
        "first": event.first_at if event.count > 1 else None,
        "what": event.entry.what,
        "event": event.entry.what,
        "reason": words.event_details(event, event.first_at),
        "service": event.subject,
    }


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
            "error": words.brief_error(task.status.err),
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
