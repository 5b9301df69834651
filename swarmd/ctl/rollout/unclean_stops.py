"""Warn about the tasks that a command stopped, but not gracefully."""

import contextlib
from collections.abc import AsyncIterator, Iterable

import click

from swarmd import api
from swarmd.api.display import unclean_stops
from swarmd.api.enums import ANY_ACTION
from swarmd.concurrency import background
from swarmd.ctl.client.connection import Control
from swarmd.ctl.output.table import printable


class UncleanStops:
    """A watch for such tasks of some services."""

    def __init__(self, control: Control, service_ids: Iterable[str]) -> None:
        self._control = control
        self._request = api.WatchRequest(include_old_object=True)
        for service_id in sorted(set(filter(None, service_ids))):
            for state in (api.TaskState.SHUTDOWN, api.TaskState.REMOVE):
                entry = self._request.entries.add(kind="task", action=ANY_ACTION)
                entry.filters.add(service_id=service_id)
                entry.filters.add(desired_state=state)
        self._stops = unclean_stops.Collector()

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Watch during the block. A failure of the watch does not affect the command."""
        async with background(self._watch()):
            yield

    def warn(self) -> None:
        for warning in self._stops.warnings():
            click.echo(printable(f"Warning: {warning}"), err=True)

    async def _watch(self) -> None:
        if not self._request.entries:
            return
        with contextlib.suppress(Exception):
            async for message in self._control.watch.Watch(self._request):
                for event in message.events:
                    self._stops.add(event.object.task, event.old_object.task)
