"""The details of programs, including those that only their nodes have."""

import asyncio
import contextlib
import os
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from swarmd import api
from swarmd.api import images, tasks, times
from swarmd.api.protos.programs_pb2 import OutputLine, Program
from swarmd.api.protos.stats_pb2 import StatsRequest, StatsResponse, TaskStats
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.rpc import task_stats
from swarmd.rpc.node_calls import decode
from swarmd.rpc.sockets import user_name
from swarmd.rules.display import host_defaults
from swarmd.rules.releases import artifacts
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.settings import options
from swarmd.store import ReadTx
from workers.manager.relays import log_tails
from workers.manager.relays.node_calls.server import NodeCallRelay
from workers.manager.reports.programs import events

_NODE_SECONDS: Final = 2.0  # a slow node must not hold up the rest of the answer
_CPU_SECONDS: Final = 0.1
_MAX_NODES: Final = 50
_MAX_TAILS: Final = 20
_MAX_CAUSES: Final = 200


def describe(
    tx: ReadTx, summary: Summary, running: Sequence[api.Task], usage: dict[str, TaskStats]
) -> Program.Details:
    """Describe a service's definition, and the tasks that run it."""
    container, revision = summary.service.spec.task.container, summary.facts.history[-1]
    members = summary.facts.nodes
    hosts = {
        members[task.node_id].description.hostname for task in running if task.node_id in members
    }
    is_complete = all(task.id in usage for task in running)  # a partial sum would mislead
    samples = [usage[task.id] for task in running if is_complete]
    known = [usage[task.id] for task in running if task.id in usage]
    open_ports = {port for item in known for port in item.open_ports}
    closed_ports = {port for item in known for port in item.closed_ports}
    user, directory = container.user, container.dir
    if images.is_host(container.image):
        user, directory = host_defaults.describe(summary.service.spec, user_name(os.getuid()))
    return Program.Details(
        command=[*container.command, *container.args],
        image="" if images.is_host(container.image) else container.image.partition("@")[0],
        user=user,
        directory=directory,
        ports=sorted({port.published_port for port in summary.service.endpoint.ports} - {0}),
        hosts=sorted(hosts) if len(members) > 1 else (),
        release=events.release_name(tx, revision),
        deployed_at=times.seconds(revision.note.time),
        author=revision.note.origin.author,
        cpu_percent=sum(item.cpu_percent for item in samples),
        memory_bytes=sum(item.memory_bytes for item in samples),
        oom_kills=sum(item.oom_kills for item in samples),
        open_ports=_in_order(open_ports),
        closed_ports=_in_order(closed_ports - open_ports),
        read_only_release=artifacts.is_read_only(options.of_service(summary.service.spec)),
    )


def _in_order(ports: Iterable[str]) -> list[str]:
    return sorted(ports, key=lambda port: (len(port.partition("/")[0]), port))


class NodeReader:
    """Reads output and resource use. What a node does not deliver in time is left out."""

    def __init__(
        self, subscribe: log_tails.SubscribeLogs, relay: NodeCallRelay, clock: Clock
    ) -> None:
        self._clock = clock
        self._subscribe = subscribe
        self._relay = relay
        self._causes: dict[str, str] = {}

    async def causes(self, task_ids: Iterable[str]) -> dict[str, str]:
        """Return the line that explains the failure, for the first few tasks that have ended."""
        selected = list(dict.fromkeys(task_ids))[:_MAX_TAILS]
        return dict(zip(selected, await asyncio.gather(*map(self._cause, selected)), strict=True))

    async def _cause(self, task_id: str) -> str:
        if task_id in self._causes:
            return self._causes[task_id]
        lines = await log_tails.read_tail(
            self._subscribe, task_id, _NODE_SECONDS, log_tails.CAUSE_LINES
        )
        if len(self._causes) >= _MAX_CAUSES:
            self._causes.clear()
        if cause := log_tails.likely_cause(lines):
            self._causes[task_id] = cause
        return cause

    async def output(self, candidates: Iterable[api.Task]) -> list[OutputLine]:
        """Return the last lines of the tasks that have started most recently."""
        if not (latest := self._by_start(candidates)[-_MAX_TAILS:]):
            return []
        return await log_tails.read_latest(self._subscribe, latest, _NODE_SECONDS, self._clock)

    async def first_output(self, candidates: Iterable[api.Task]) -> list[OutputLine]:
        """Return the first lines of the task that has started most recently."""
        if not (started := self._by_start(candidates)):
            return []
        return await log_tails.read_head(self._subscribe, started[-1].id, _NODE_SECONDS)

    def _by_start(self, candidates: Iterable[api.Task]) -> list[api.Task]:
        now = self._clock.now()

        def rank(task: api.Task) -> tuple[bool, bool, float]:
            # A task from the future was created before the clock was set back.
            return tasks.is_running(task), tasks.created(task) <= now, tasks.created(task)

        started = (task for task in candidates if task.status.state >= api.TaskState.STARTING)
        return sorted(started, key=rank)

    async def usage(self, running: Collection[api.Task]) -> dict[str, TaskStats]:
        """Return the resource use by task ID."""
        service_ids = {task.service_id for task in running}
        request = StatsRequest(
            service_ids=service_ids, cpu_window_seconds=_CPU_SECONDS, lists_ports=True
        )
        results: dict[str, TaskStats] = {}

        async def read(node_id: str) -> None:
            opening = self._relay.open(node_id, task_stats.OPERATION, request.SerializeToString())
            with contextlib.suppress(SwarmError, TimeoutError):
                async with time_limit(_NODE_SECONDS), opening as call:
                    while (message := await call.receive()) is not None:
                        samples = decode(StatsResponse, message).tasks
                        results.update((item.task_id, item) for item in samples)

        await asyncio.gather(*map(read, sorted({task.node_id for task in running})[:_MAX_NODES]))
        return results
