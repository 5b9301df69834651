"""A container's output as log messages.

The engine sends frames: one byte that names the stream, three of nothing, the length, the text. A
container with a terminal has one stream, and no frames. A frame of the engine's own says that it
cannot go on, for a damaged log as a rule.
"""

import struct
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Any, Final
from urllib.parse import unquote_plus

from swarmd import api
from workers.agent.executors.docker import timestamps
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import ExecutorError

_HEADER: Final = struct.Struct(">BxxxL")
_UNKNOWN: Final = api.LogStream.LOG_STREAM_UNKNOWN
_ENGINES_OWN: Final = 3
_STREAMS: Final = {1: api.LogStream.LOG_STREAM_STDOUT, 2: api.LogStream.LOG_STREAM_STDERR}

Frame = tuple[api.LogStream.ValueType, bytes]


class FrameDecoder:
    """Cuts what comes into frames."""

    def __init__(self) -> None:
        self._begun = b""

    def feed(self, piece: bytes) -> Iterable[Frame]:
        """The complete frames so far; raises ExecutorError where the engine gives up."""
        data, start = self._begun + piece, 0
        while len(data) - start >= _HEADER.size:
            number, length = _HEADER.unpack_from(data, start)
            end = start + _HEADER.size + length
            if len(data) < end:
                break
            text = data[start + _HEADER.size : end]
            if number == _ENGINES_OWN:
                raise ExecutorError(text.decode(errors="replace").strip())
            yield _STREAMS.get(number, _UNKNOWN), text
            start = end
        self._begun = data[start:]

    def flush(self) -> Iterable[Frame]:
        """What is left at the end: half a frame is nothing."""
        return ()


class LineDecoder:
    """Cuts a terminal's output into lines."""

    def __init__(self) -> None:
        self._begun = b""

    def feed(self, piece: bytes) -> Iterable[Frame]:
        """The complete lines so far."""
        *lines, self._begun = (self._begun + piece).split(b"\n")
        for line in lines:
            yield api.LogStream.LOG_STREAM_STDOUT, line + b"\n"

    def flush(self) -> Iterable[Frame]:
        """The last line, even without a line end: often it is the error."""
        if self._begun:
            yield api.LogStream.LOG_STREAM_STDOUT, self._begun


async def read(
    engine: Engine, name: str, options: api.LogSubscriptionOptions, *, tty: bool
) -> AsyncGenerator[api.LogMessage, None]:
    """Its messages, as the options ask; raises as an engine's calls do."""
    cutter = LineDecoder() if tty else FrameDecoder()
    to_skip = max(0, options.tail)
    async with aclosing(_frames(engine, f"/containers/{name}/logs", options, cutter)) as frames:
        async for stream, text in frames:
            if to_skip:
                to_skip -= 1
            else:
                yield parse_message(stream, text)


async def _frames(
    engine: Engine,
    path: str,
    options: api.LogSubscriptionOptions,
    cutter: FrameDecoder | LineDecoder,
) -> AsyncGenerator[Frame, None]:
    async with aclosing(engine.stream("GET", path, parameters(options), None)) as body:
        async for piece in body:
            for frame in cutter.feed(piece):
                yield frame
    for frame in cutter.flush():
        yield frame


def parameters(options: api.LogSubscriptionOptions) -> dict[str, Any]:
    """The options as the engine takes them; a tail of -n is the last n - 1."""
    wanted = options.streams or _STREAMS.values()
    found: dict[str, Any] = {
        "follow": int(options.follow),
        "timestamps": 1,
        "details": 1,
        "stdout": int(api.LogStream.LOG_STREAM_STDOUT in wanted),
        "stderr": int(api.LogStream.LOG_STREAM_STDERR in wanted),
        "tail": str(-options.tail - 1) if options.tail < 0 else "all",
    }
    if options.HasField("since"):
        found["since"] = f"{options.since.seconds}.{options.since.nanos:09d}"
    return found


def parse_message(stream: api.LogStream.ValueType, text: bytes) -> api.LogMessage:
    """Of `<time> <details> <line>`, as the engine writes it when asked for all.

    What has no time is the engine's own word about the container, and comes as it is.
    """
    written, _, rest = text.partition(b" ")
    moment = timestamps.parse(written.decode(errors="replace"))
    if moment is None:
        return api.LogMessage(stream=stream, data=text)
    details, _, line = rest.partition(b" ")
    found = api.LogMessage(stream=stream, data=line)
    found.timestamp.seconds, found.timestamp.nanos = moment
    for detail in details.decode(errors="replace").split(","):
        key, equals, value = detail.partition("=")
        if equals:
            found.attrs.add(key=unquote_plus(key), value=unquote_plus(value))
    return found
