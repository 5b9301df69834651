"""Print log messages as text with a prefix, or as JSON."""

import codecs
import itertools
import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, BinaryIO, Final
from urllib.parse import quote

import click
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.api import times
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import NameCache, display_name
from swarmd.ctl.output.render import is_terminal, use_color
from swarmd.ctl.output.table import printable
from swarmd.rules import labels
from swarmd.rules.display import words
from swarmd.rules.runtime.log_blocks import MAX_LINE_BYTES, Origin, Passage

_COLORS: Final = ("cyan", "yellow", "green", "magenta", "blue", "bright_cyan", "bright_yellow")
_SHORT_ID_LENGTH: Final = 12
_STDERR: Final = api.LogStream.LOG_STREAM_STDERR


def create_printer(
    control: Control, service_names: Mapping[str, str], flags: dict[str, Any], *, is_daily: bool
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
        with_node_ids=not is_daily,
        full_ids=flags["no_trunc"],
        resolve_names=not (flags["no_resolve"] or control.settings.no_resolve),
        details=flags["details"],
        service_names=service_names,
    )
    return TextPrinter(prefixes, merges=is_daily)


class PrefixFormatter:
    """A formatter for log line prefixes. On a terminal, it assigns a color to each task."""

    def __init__(
        self,
        control: Control,
        *,
        timestamps: bool,
        raw: bool,
        with_ids: bool,
        with_node_ids: bool,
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
        self._with_node_ids = with_node_ids  # Docker prints one if a task has no slot.
        self._id_length = None if full_ids else _SHORT_ID_LENGTH
        self._colors = itertools.cycle(_COLORS if use_color() else ("",))
        self._sources: dict[str, str] = {}  # by task ID
        self._task_colors: dict[str, str] = {}
        self._labels: dict[Origin, bytes] = {}
        self._width = 0

    async def prepare(self, origins: Iterable[Origin]) -> None:
        """Look up the names that `format` needs."""
        for origin in () if self._raw else dict.fromkeys(origins):
            if origin.task_id not in self._sources:
                self._sources[origin.task_id] = await self._source_name(origin)

    def format(self, origin: Origin, nanos: int) -> bytes:
        """Return a line's prefix: its timestamp, source and attributes, as enabled."""
        if (label := self._labels.get(origin)) is None:
            source = "" if self._raw else self._format_source(origin.task_id)
            details = _format_attributes(origin) if self._details else ""
            label = self._labels[origin] = (source + details).encode()
        return f"{_format_time(nanos)} ".encode() + label if self._timestamps else label

    def _format_source(self, task_id: str) -> str:
        text = self._sources[task_id]
        if task_id not in self._task_colors:
            self._task_colors[task_id] = next(self._colors)
        if len(text) > self._width:
            self._width = len(text)
            self._labels.clear()
        padded, color = f"{text:<{self._width}} |", self._task_colors[task_id]
        return (click.style(padded, fg=color) if color else padded) + " "

    async def _source_name(self, origin: Origin) -> str:
        """Return SERVICE.SLOT.TASK@NODE, falling back to IDs if names are unavailable."""
        nodes = await self._names.by_id("node") if self._resolve_names else {}
        task = await self._task_name(origin)
        if not self._with_node_ids:
            task = task.removesuffix(f".{origin.node_id}")
        if self._with_ids and self._resolve_names:
            task += f".{origin.task_id[: self._id_length]}"
        return printable(f"{task}@{nodes.get(origin.node_id, origin.node_id)}")

    async def _task_name(self, origin: Origin) -> str:
        if not self._resolve_names:
            return origin.task_id
        if (removed_slot := origin.removed_slot) is not None:
            names = self._service_names
            if origin.service_id not in names:
                names = await self._names.by_id("service")
            service = names.get(origin.service_id, origin.service_id)
            return f"{service}.{removed_slot or origin.node_id}"
        filters = api.ListTasksRequest.Filters(id_prefixes=[origin.task_id])
        response = await self._control.api.ListTasks(api.ListTasksRequest(filters=filters))
        if response.tasks:
            return display_name(response.tasks[0])
        return origin.service_id or "task"  # the task has been removed


class BriefFormatter(PrefixFormatter):
    """The prefixes on a terminal, such as "21:13:06 web.1 |"."""

    def format(self, origin: Origin, nanos: int) -> bytes:
        prefix = super().format(origin, nanos)
        if self._timestamps or self._raw:
            return prefix
        return f"{words.clock(nanos / times.NANOS)} ".encode() + prefix

    async def _source_name(self, origin: Origin) -> str:
        """Name the stack and the node only if there are several."""
        name, _, replica = (await self._task_name(origin)).partition(".")
        known, nodes = await self._names.objects("service"), await self._names.by_id("node")
        shown = filter(None, map(known.get, {*self._service_names, origin.service_id}))
        if len(stacks := {item.spec.annotations.labels.get(labels.STACK) for item in shown}) == 1:
            name = name.removeprefix(f"{stacks.pop()}_")
        if replica.isdecimal():
            name += f".{replica}"
        if len(nodes) > 1:
            name += f"@{nodes.get(origin.node_id, origin.node_id)}"
        return printable(name)


def _format_time(nanos: int) -> str:
    seconds, fraction = divmod(nanos, times.NANOS)
    return Timestamp(seconds=seconds, nanos=fraction).ToJsonString()


def _format_attributes(origin: Origin) -> str:
    pairs = sorted(f"{quote(key)}={quote(value)}" for key, value in origin.details.items())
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

    async def show(self, passages: Sequence[Passage]) -> None:
        """Print passages. Raise BrokenPipeError if the reader has closed the stream."""
        await self._prefixes.prepare(passage.origin for passage in passages)
        stdout = sys.stdout.buffer
        stderr = stdout if self._merges else sys.stderr.buffer
        for nanos, stream, data, origin in passages:
            out = stderr if stream == _STDERR else stdout
            if out is not self._stream:
                self.flush()
                self._stream = out
            prefix = self._prefixes.format(origin, nanos)
            text = data[:-1].replace(b"\n", b"\n" + prefix) + data[-1:]
            is_continued = self._partial_lines and self._continues(out, (origin.task_id, stream))
            out.write(text if is_continued else prefix + text)
            if not data.endswith(b"\n"):
                self._partial_lines[out] = origin.task_id, stream

    def _continues(self, out: BinaryIO, source: tuple[str, int]) -> bool:
        """Return whether the source has a partial line, and terminate those that are in its way."""
        has_other_task = any(task_id != source[0] for task_id, _ in self._partial_lines.values())
        if has_other_task or self._partial_lines.get(out, source) != source:
            self.close()  # both streams, because they usually share a terminal or a file
        return self._partial_lines.pop(out, None) is not None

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
    """A log printer that writes one JSON object per line to stdout."""

    def __init__(self) -> None:
        self._incomplete: dict[tuple[str, int], bytes] = {}  # by task ID and stream

    async def show(self, passages: Sequence[Passage]) -> None:
        encode = json.JSONEncoder(ensure_ascii=False).encode
        for passage in passages:
            record = {
                "time": _format_time(passage.nanos),
                "service_id": passage.origin.service_id,
                "task_id": passage.origin.task_id,
                "node_id": passage.origin.node_id,
                "stream": "stderr" if passage.stream == _STDERR else "stdout",
            }
            start = encode(record).removesuffix("}")
            texts = (encode(self._decode(passage, line)) for line in passage.lines())
            sys.stdout.write("".join(f'{start}, "text": {text}}}\n' for text in texts))

    def _decode(self, passage: Passage, line: bytes) -> str:
        """Decode a line. A character at the end of a fragment moves to the next one."""
        source = passage.origin.task_id, passage.stream
        data = self._incomplete.pop(source, b"") + line
        text, size = codecs.utf_8_decode(data, "replace", len(line) < MAX_LINE_BYTES)
        if size < len(data):
            self._incomplete[source] = data[size:]
        return text

    def flush(self) -> None:
        sys.stdout.flush()

    def close(self) -> None:
        self.flush()
