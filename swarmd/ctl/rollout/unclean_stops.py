"""Warn about the tasks that a command stopped, but not gracefully."""

import contextlib
from collections.abc import AsyncIterator, Iterable

import click

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.api.enums import ANY_ACTION
from swarmd.concurrency import background
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name
from swarmd.ctl.output.table import printable


class UncleanStops:
    """Collects them from a watch, because the tasks of a stopped service are deleted at once."""

    def __init__(self, control: Control, service_ids: Iterable[str]) -> None:
        self._control = control
        self._request = api.WatchRequest(include_old_object=True)
        for service_id in sorted(set(filter(None, service_ids))):
            for state in (api.TaskState.SHUTDOWN, api.TaskState.REMOVE):
                entry = self._request.entries.add(kind="task", action=ANY_ACTION)
                entry.filters.add(service_id=service_id)
                entry.filters.add(desired_state=state)
        self._names: dict[str, list[str]] = {}  # by reason

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Watch during the block. A failure of the watch does not affect the command."""
        async with background(self._watch()):
            yield

    def warn(self) -> None:
        for reason, names in self._names.items():
            others = f" and {len(names) - 1} more" if names[1:] else ""
            click.echo(printable(f"Warning: {min(names)}{others}: {reason}"), err=True)

    async def _watch(self) -> None:
        if not self._request.entries:
            return
        with contextlib.suppress(Exception):
            async for message in self._control.watch.Watch(self._request):
                for event in message.events:
                    task, old = event.object.task, event.old_object.task
                    reason = TaskCondition.UNCLEAN_STOP.detail(task.status)
                    if reason and old.id and old.status.state != task.status.state:
                        self._names.setdefault(reason, []).append(display_name(task))
