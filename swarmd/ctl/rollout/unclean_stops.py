"""Warn about the tasks that a command stopped, but not gracefully."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterable, Sized
from typing import Final

import click
from grpc import aio

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.enums import ANY_ACTION
from swarmd.common.concurrency import background, time_limit
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_tasks
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable
from swarmd.errors import SwarmError
from swarmd.rules.display import unclean_stops
from swarmd.rules.display.words import counted
from swarmd.rules.networking import domains

_MARGIN_SECONDS: Final = 10.0
_QUIET_SECONDS: Final = 3.0


class UncleanStops:
    """A watch for such tasks of some services."""

    def __init__(self, control: Control, service_ids: Iterable[str]) -> None:
        self._control = control
        self._request = _watch_request(service_ids)
        self._stops = unclean_stops.Collector()

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Watch during the block. A failure of the watch does not affect the command."""
        async with background(self._watch()):
            yield

    async def wait_for_requests(self, services: Iterable[api.Service]) -> None:
        """Wait for the old tasks that finish their requests, which can outlast a deployment.

        The deployment itself does not wait, so that it never delays a rollback.
        """
        ids = [item.id for item in services if item.endpoint.ports or item.endpoint.virtual_ips]
        if not ids:
            return
        call = self._control.watch.Watch(_watch_request(ids))
        with contextlib.suppress(aio.AioRpcError, SwarmError, StopAsyncIteration, TimeoutError):
            await anext(stream := aiter(call))  # confirms the watch
            remaining = await self._list_stopping(ids)
            seconds = max(map(domains.stop_seconds, remaining.values()), default=0)
            async with time_limit(seconds + _MARGIN_SECONDS), background(_announce(remaining)):
                while remaining:
                    for event in (await anext(stream)).events:
                        self._stops.add(task := event.object.task, event.old_object.task)
                        if tasks.is_terminal(task):
                            remaining.pop(task.id, None)

    async def _list_stopping(self, service_ids: list[str]) -> dict[str, api.Task]:
        stopping = [
            task
            for task in await list_tasks(self._control, service_ids=service_ids)
            if task.status.state == api.TaskState.RUNNING < task.desired_state
            and domains.request_seconds(task)
        ]
        members = await list_all(self._control, "node") if stopping else []
        down = {node.id for node in members if nodes.is_down(node)}
        return {task.id: task for task in stopping if task.node_id not in down}

    def warn(self) -> None:
        for warning in self._stops.warnings():
            warn(printable(warning))

    async def _watch(self) -> None:
        if not self._request.entries:
            return
        with contextlib.suppress(Exception):
            async for message in self._control.watch.Watch(self._request):
                for event in message.events:
                    self._stops.add(event.object.task, event.old_object.task)


async def _announce(remaining: Sized) -> None:
    await asyncio.sleep(_QUIET_SECONDS)
    click.echo(f"Waiting for the open requests of {counted(len(remaining), 'old task')}", err=True)


def _watch_request(service_ids: Iterable[str]) -> "api.WatchRequest":  # loaded on first use
    request = api.WatchRequest(include_old_object=True)
    for service_id in sorted(set(filter(None, service_ids))):
        for state in (api.TaskState.SHUTDOWN, api.TaskState.REMOVE):
            entry = request.entries.add(kind="task", action=ANY_ACTION)
            entry.filters.add(service_id=service_id)
            entry.filters.add(desired_state=state)
    return request
