"""Print log messages as text with a prefix, or as JSON."""

import itertools
import json
import sys
from collections.abc import Mapping
from typing import Any, BinaryIO, Final
from urllib.parse import quote

import click

from swarmd import api
from swarmd.api import times
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import NameCache, display_name
from swarmd.ctl.output import words
from swarmd.ctl.output.render import is_terminal, use_color
from swarmd.ctl.output.table import printable
from swarmd.rules import labels
from swarmd.rules.runtime import task_logs

_COLORS: Final = ("cyan", "yellow", "green", "magenta", "blue", "bright_cyan", "bright_yellow")
_SHORT_ID_LENGTH: Final = 12
_STDERR: Final = api.LogStream.LOG_STREAM_STDERR


def create_printer(
    control: Control, service_names: Mapping[str, str], flags: dict[str, Any], *, merges: bool
) -> "TextPrinter | JsonPrinter":
    if flags["output_format"] == "json":
        return JsonPrinter()
    is_brief = is_terminal() and not (
        flags["no_trunc"] or flags["no_resolve"] or control.settings.no_resolve
    )
    prefixes = (BriefFormatter if is_brief else PrefixFormatter)(
        control,
        timestamps=flags["timestamps"],
        raw=flags["raw"],
        with_ids=not flags["no_task_ids"],
        full_ids=flags["no_trunc"],
        resolve_names=not (flags["no_resolve"] or control.settings.no_resolve),
        details=flags["details"],
        service_names=service_names,
    )
    return TextPrinter(prefixes, merges=merges)


class PrefixFormatter:
    """A formatter for log line prefixes. On a terminal, it assigns a color to each task."""

    def __init__(
        self,
        control: Control,
        *,
        timestamps: bool,
        raw: bool,
        with_ids: bool,
        full_ids: bool,
        resolve_names: bool = True,
        details: bool = False,
        service_names: Mapping[str, str],
    ) -> None:
        self._service_names = service_names
        self._control = control
        self._resolve_names = resolve_names
        self._details = details
        self._names = NameCache(control)
        self._timestamps = timestamps
        self._raw = raw
        self._with_ids = with_ids
        self._id_length = None if full_ids else _SHORT_ID_LENGTH
        self._colors = itertools.cycle(_COLORS if use_color() else ("",))
        self._cache: dict[str, tuple[str, str]] = {}
        self._width = 0

    async def format(self, message: api.LogMessage) -> bytes:
        """Return the message's prefix: its timestamp, source and attributes, as enabled."""
        timestamp = f"{message.timestamp.ToJsonString()} " if self._timestamps else ""
        source = "" if self._raw else await self._format_source(message)
        return (
            timestamp + source + (_format_attributes(message) if self._details else "")
        ).encode()

    async def _format_source(self, message: api.LogMessage) -> str:
        context = message.context
        if context.task_id not in self._cache:
            text = await self._source_name(context, task_logs.removed_slot(message))
            self._cache[context.task_id] = text, next(self._colors)
            self._width = max(self._width, len(text))
        text, color = self._cache[context.task_id]
        padded = f"{text:<{self._width}} |"
        return (click.style(padded, fg=color) if color else padded) + " "

    async def _source_name(self, context: api.LogContext, removed_slot: int | None) -> str:
        """Return SERVICE.SLOT.TASK@NODE, falling back to IDs if names are unavailable."""
        nodes = await self._names.by_id("node") if self._resolve_names else {}
        task = await self._task_name(context, removed_slot)
        if self._with_ids and self._resolve_names:
            task += f".{context.task_id[: self._id_length]}"
        return printable(f"{task}@{nodes.get(context.node_id, context.node_id)}")

    async def _task_name(self, context: api.LogContext, removed_slot: int | None) -> str:
        if not self._resolve_names:
            return context.task_id
        if removed_slot is not None:
            names = self._service_names
            if context.service_id not in names:
                names = await self._names.by_id("service")
            service = names.get(context.service_id, context.service_id)
            return f"{service}.{removed_slot or context.node_id}"
        filters = api.ListTasksRequest.Filters(id_prefixes=[context.task_id])
        response = await self._control.api.ListTasks(api.ListTasksRequest(filters=filters))
        if response.tasks:
            return display_name(response.tasks[0])
        return context.service_id or "task"  # the task has been removed


class BriefFormatter(PrefixFormatter):
    """The prefixes on a terminal, such as "21:13:06 web.1 |"."""

    async def _format_source(self, message: api.LogMessage) -> str:
        clock = "" if self._timestamps else f"{words.clock(times.seconds(message.timestamp))} "
        return clock + await super()._format_source(message)

    async def _source_name(self, context: api.LogContext, removed_slot: int | None) -> str:
        """Name the stack and the node only if there are several."""
        name, _, replica = (await self._task_name(context, removed_slot)).partition(".")
        known, nodes = await self._names.objects("service"), await self._names.by_id("node")
        shown = filter(None, map(known.get, {*self._service_names, context.service_id}))
        if len(stacks := {item.spec.annotations.labels.get(labels.STACK) for item in shown}) == 1:
            name = name.removeprefix(f"{stacks.pop()}_")
        if replica.isdecimal():
            name += f".{replica}"
        if len(nodes) > 1:
            name += f"@{nodes.get(context.node_id, context.node_id)}"
        return printable(name)


def _format_attributes(message: api.LogMessage) -> str:
    pairs = sorted(
        f"{quote(key)}={quote(value)}" for key, value in task_logs.details(message).items()
    )
    return ",".join(pairs) + " " if pairs else ""


class TextPrinter:
    """A log printer that terminates a partial line before printing another source's output.

    If it `merges` the streams, it prints both on standard output.
    """

    def __init__(self, prefixes: PrefixFormatter, *, merges: bool = False) -> None:
        self._prefixes = prefixes
        self._merges = merges
        self._partial_lines: dict[BinaryIO, tuple[str, int]] = {}  # each one's task ID and stream
        self._stream: BinaryIO | None = None

    async def show(self, message: api.LogMessage) -> None:
        """Print a message. Raise BrokenPipeError if the reader has closed the stream."""
        out = (sys.stderr if message.stream == _STDERR and not self._merges else sys.stdout).buffer
        source = message.context.task_id, message.stream
        prefix = await self._prefixes.format(message)  # another stream may print meanwhile
        if out is not self._stream:
            self.flush()
            self._stream = out
        has_other_task = any(task_id != source[0] for task_id, _ in self._partial_lines.values())
        if has_other_task or self._partial_lines.get(out, source) != source:
            self.close()  # both streams, because they usually share a terminal or a file
        if self._partial_lines.pop(out, None) is None:
            out.write(prefix)
        out.write(message.data)
        if not message.data.endswith(b"\n"):
            self._partial_lines[out] = source

    def flush(self) -> None:
        sys.stdout.flush()
        sys.stderr.flush()

    def close(self) -> None:
        """Terminate any partial lines and flush the output."""
        for out in self._partial_lines:
            out.write(b"\n")
        self._partial_lines.clear()
        self.flush()


class JsonPrinter:
    """A log printer that writes one JSON object per message to stdout."""

    async def show(self, message: api.LogMessage) -> None:
        context = message.context
        record = {
            "time": message.timestamp.ToJsonString(),
            "service_id": context.service_id,
            "task_id": context.task_id,
            "node_id": context.node_id,
            "stream": "stderr" if message.stream == _STDERR else "stdout",
            "text": message.data.decode(errors="replace"),
        }
        sys.stdout.write(json.dumps(record, ensure_ascii=False) + "\n")

    def flush(self) -> None:
        sys.stdout.flush()

    def close(self) -> None:
        self.flush()
