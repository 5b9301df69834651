"""Blocks: log messages that have many lines of one task, each with its stream and time.

A node sends blocks only to a subscriber that accepts them. Any other message is a block of one
passage, so readers need not distinguish the two.
"""

import io
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import accumulate, pairwise, repeat
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api.protos.log_range_pb2 import LogBlock, LogRange
from swarmd.common.text import strip_colors
from swarmd.rules.runtime import task_logs

MAX_LINE_BYTES: Final = 16 << 10
"""A longer line is split into fragments, as in Docker."""
_MAX_EXCERPT_CHARS: Final = 500


class Origin(NamedTuple):
    """The task that wrote a message, and the message's attributes."""

    service_id: str = ""
    node_id: str = ""
    task_id: str = ""
    attributes: tuple[tuple[str, str], ...] = ()

    @classmethod
    def of(cls, message: api.LogMessage) -> "Origin":
        context, attributes = message.context, tuple((a.key, a.value) for a in message.attrs)
        return cls(context.service_id, context.node_id, context.task_id, attributes)

    @property
    def removed_slot(self) -> int | None:
        """The slot of a removed task (0 if it was global), or None for any other task."""
        slot = dict(self.attributes).get(task_logs.SLOT_ATTRIBUTE, "")
        return int(slot[:18]) if slot.isdecimal() else None

    @property
    def details(self) -> dict[str, str]:
        """The attributes that the log driver added."""
        return {key: value for key, value in self.attributes if key != task_logs.SLOT_ATTRIBUTE}


class Passage(NamedTuple):
    """Consecutive lines of one stream that have the same time. The last may be unterminated."""

    nanos: int
    stream: api.LogStream.ValueType
    data: bytes
    origin: Origin

    def lines(self) -> Iterator[bytes]:
        """Yield each line with its newline, and a long line in fragments."""
        return iter(partial(io.BytesIO(self.data).readline, MAX_LINE_BYTES), b"")

    def excerpts(self) -> Iterator[str]:
        """Yield the beginning of each line that is not blank, for a status or an error."""
        for line in self.lines():
            for text in strip_colors(line.decode(errors="replace")).splitlines():
                if text.strip():
                    yield text[:_MAX_EXCERPT_CHARS]


def accept(options: api.LogSubscriptionOptions) -> None:
    """Let nodes send blocks. Docker Engine and older nodes ignore this."""
    options.MergeFromString(LogRange(accepts_blocks=True).SerializeToString())


def are_accepted(options: api.LogSubscriptionOptions) -> bool:
    return LogRange.FromString(options.SerializeToString()).accepts_blocks


def pack(passages: Sequence[Passage]) -> api.LogMessage:
    """Build a block from at least one passage. All must have the same origin."""
    nanos, streams, parts, origins = zip(*passages, strict=True)
    message = _build_message(nanos[0], streams[0], b"".join(parts), origins[0])
    if len(passages) > 1:
        block = LogBlock(nanos=nanos, streams=streams, sizes=list(map(len, parts)))
        message.MergeFromString(block.SerializeToString())
    return message


def unpack(message: api.LogMessage) -> list[Passage]:
    """Return the passages of a message."""
    block = LogBlock.FromString(message.SerializeToString())
    data, origin = message.data, Origin.of(message)
    if not block.sizes:
        return [Passage(message.timestamp.ToNanoseconds(), message.stream, data, origin)]
    parts = [data[start:end] for start, end in pairwise(accumulate(block.sizes, initial=0))]
    return list(map(Passage, block.nanos, block.streams, parts, repeat(origin)))


def split(message: api.LogMessage) -> Iterator[api.LogMessage]:
    """Yield one message for each line, for a subscriber that does not accept blocks."""
    for passage in unpack(message):
        header = _build_message(passage.nanos, passage.stream, b"", passage.origin)
        for line in passage.lines():
            single = api.LogMessage()
            single.CopyFrom(header)
            single.data = line
            yield single


def _build_message(
    nanos: int, stream: api.LogStream.ValueType, data: bytes, origin: Origin
) -> api.LogMessage:
    message = api.LogMessage(stream=stream, data=data)
    context = message.context
    context.service_id, context.node_id, context.task_id, attributes = origin
    message.timestamp.FromNanoseconds(nanos)
    for key, value in attributes:
        message.attrs.add(key=key, value=value)
    return message
