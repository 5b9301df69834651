"""One service or node, close up: its tasks, its journal, why one waits; and its logs."""

import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.explain_pb2 import (
    ExplainNodeRequest,
    ExplainServiceRequest,
    ExplainServiceResponse,
    NodeVerdict,
    Placement,
)
from swarmd.api.protos.explain_pb2_grpc import ExplainStub
from swarmd.api.protos.journal_pb2 import JournalEntry, ListJournalRequest
from swarmd.api.protos.journal_pb2_grpc import JournalStub
from swarmd.docker_json.enums import TASK_STATES
from workers.web.cluster import Cluster
from workers.web.dashboard.views import View

MAX_JOURNAL_ENTRIES: Final = 60
"""Of the journal, the newest."""
_MOST_TASKS: Final = 200
_MOST_NODES: Final = 1000
_TAIL: Final = -41  # the last 40 lines of each task


async def describe_service(
    cluster: Cluster, channel: aio.Channel, service_id: str, known: Sequence[api.Task] | None
) -> View:
    """`known` are its tasks, where these are known already."""
    found = known if known is not None else await cluster.list("task", service_ids=[service_id])
    explained = ExplainServiceResponse()
    if any(one.status.state == api.TaskState.PENDING for one in found):  # else nothing is asked
        explained = await ExplainStub(channel).ExplainService(
            ExplainServiceRequest(service_id=service_id, max_nodes=_MOST_NODES)
        )
    return {
        "tasks": _tasks(found),
        "count": len(found),
        "waiting": [placement_view(one) for one in explained.waiting],
        "journal": await list_journal(channel, service_id=service_id),
    }


async def describe_node(
    cluster: Cluster, channel: aio.Channel, node_id: str, known: Sequence[api.Task] | None
) -> View:
    """As `service`; what waits are tasks that this node cannot take."""
    found = known if known is not None else await cluster.list("task", node_ids=[node_id])
    explained = await ExplainStub(channel).ExplainNode(ExplainNodeRequest(node_id=node_id))
    return {
        "tasks": _tasks(found),
        "count": len(found),
        "waiting": [],
        "closed": explained.closed,
        "refused": [[one.alike, one.reason or one.said] for one in explained.waiting],
        "ports": list(explained.host_ports),
        "journal": await list_journal(channel, node_id=node_id),
    }


async def list_journal(channel: aio.Channel, **subject: str) -> list[View]:
    """The newest first."""
    request = ListJournalRequest(limit=MAX_JOURNAL_ENTRIES, **subject)
    reply = await JournalStub(channel).ListJournal(request)
    return [entry_view(one) for one in reversed(reply.entries)]


def entry_view(one: JournalEntry) -> View:
    return {
        "at": times.seconds(one.at),
        "what": one.what,
        "why": one.why,
        "service": one.service_name,
        "node": one.node_id,
        "count": one.task_count,
    }


def _tasks(found: Sequence[api.Task]) -> list[View]:
    """Those that live first, by slot; then the latest to end."""
    ordered = sorted(
        found,
        key=lambda one: (
            (0, one.slot, one.node_id)
            if not tasks.is_terminal(one)
            else (1, -times.seconds(one.status.timestamp), "")
        ),
    )
    return [
        {
            "id": one.id,
            "service": one.service_annotations.name,
            "slot": one.slot,
            "node": one.node_id,
            "state": TASK_STATES.name(one.status.state),
            "over": tasks.is_terminal(one),
            "version": one.spec_version.index,
            "since": times.seconds(one.status.timestamp),
            "error": one.status.err,
        }
        for one in ordered[:_MOST_TASKS]
    ]


def placement_view(one: Placement) -> View:
    """Which filter cost which nodes: each counts for the first filter that refuses it."""
    costs: dict[str, list[tuple[str, str]]] = {}
    for verdict in one.nodes:
        for asked in verdict.filters:
            costs.setdefault(asked.filter, [])
        if refusal := _refusal(verdict):
            costs[refusal[0]].append((verdict.hostname or verdict.node_id, refusal[1]))
    return {
        "alike": one.alike,
        "reason": one.reason or one.said,
        "nodes": one.node_count,
        "fitting": one.fitting_count,
        "filters": [[name, _alike(cost)] for name, cost in costs.items()],
    }


def _refusal(verdict: NodeVerdict) -> tuple[str, str] | None:
    return next(((one.filter, one.detail) for one in verdict.filters if not one.passes), None)


def _alike(cost: list[tuple[str, str]]) -> list[tuple[str, list[str]]]:
    """The nodes that are refused with the same words, together."""
    ordered = sorted(cost, key=lambda pair: pair[1])
    groups = itertools.groupby(ordered, key=lambda pair: pair[1])
    found = [(words, [name for name, _ in group]) for words, group in groups]
    return sorted(found, key=lambda pair: -len(pair[1]))


async def stream_logs(cluster: Cluster, service_id: str) -> AsyncIterator[bytes]:
    """Each line with the task that said it; it goes on while somebody reads."""
    known = {one.id: one for one in await cluster.list("task", service_ids=[service_id])}
    options = api.LogSubscriptionOptions(follow=True, tail=_TAIL)
    selector = api.LogSelector(service_ids=[service_id])
    stream: Any = cluster.logs.SubscribeLogs(
        api.SubscribeLogsRequest(selector=selector, options=options)
    )
    try:
        async for reply in stream:
            for message in reply.messages:
                task = known.get(message.context.task_id)
                who = str(task.slot or task.node_id[:8]) if task else message.context.task_id[:8]
                text = message.data.decode(errors="replace").rstrip("\n")
                yield f"{who} | {text}\n".encode()
    finally:
        stream.cancel()
