"""Read a container's output as log messages.

Each frame from the engine has a stream byte, three padding bytes, a length and the payload. A frame
on the system error stream aborts the response, usually because the log is corrupt. A container with
a TTY has a single stream without frames.
"""

import struct
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Any, Final
from urllib.parse import unquote_plus

from swarmd import api
from swarmd.rules.runtime import task_logs
from workers.agent.executors.docker import timestamps
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import ExecutorError

_HEADER: Final = struct.Struct(">BxxxL")
_UNKNOWN: Final = api.LogStream.LOG_STREAM_UNKNOWN
_SYSTEM_ERROR_STREAM: Final = 3
_STREAMS: Final = {1: api.LogStream.LOG_STREAM_STDOUT, 2: api.LogStream.LOG_STREAM_STDERR}

Frame = tuple[api.LogStream.ValueType, bytes]


class FrameDecoder:
    """An incremental decoder for multiplexed output."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, chunk: bytes) -> Iterable[Frame]:
        """Yield the completed frames. Raise ExecutorError on a system error frame."""
        data, start = self._buffer + chunk, 0
        while len(data) - start >= _HEADER.size:
            stream_id, length = _HEADER.unpack_from(data, start)
            end = start + _HEADER.size + length
            if len(data) < end:
                break
            text = data[start + _HEADER.size : end]
            if stream_id == _SYSTEM_ERROR_STREAM:
                raise ExecutorError(text.decode(errors="replace").strip())
            yield _STREAMS.get(stream_id, _UNKNOWN), text
            start = end
        self._buffer = data[start:]

    def flush(self) -> Iterable[Frame]:
        """Discard an incomplete final frame."""
        return ()


class LineDecoder:
    """An incremental decoder that splits TTY output into lines."""

    def __init__(self) -> None:
        self._buffer = b""

    def feed(self, chunk: bytes) -> Iterable[Frame]:
        """Yield the completed lines."""
        *lines, self._buffer = (self._buffer + chunk).split(b"\n")
        for line in lines:
            yield api.LogStream.LOG_STREAM_STDOUT, line + b"\n"

    def flush(self) -> Iterable[Frame]:
        """Yield an unterminated final line, which is often the error message."""
        if self._buffer:
            yield api.LogStream.LOG_STREAM_STDOUT, self._buffer


async def read(
    engine: Engine, name: str, options: api.LogSubscriptionOptions, *, tty: bool
) -> AsyncGenerator[api.LogMessage, None]:
    """Yield the log messages selected by `options`. Raise ExecutorError on failure."""
    decoder = LineDecoder() if tty else FrameDecoder()
    path, params, to_skip = f"/containers/{name}/logs", parameters(options), max(0, options.tail)
    if options.tail < 0 and "until" in params:
        # The engine applies the tail first, so count the lines and skip all but the last ones.
        params["tail"] = "all"
        counted = _read_frames(engine, path, params | {"follow": 0}, type(decoder)())
        to_skip = options.tail + 1
        async with aclosing(counted):
            async for _ in counted:
                to_skip += 1
    async with aclosing(_read_frames(engine, path, params, decoder)) as frames:
        async for stream, text in frames:
            if to_skip > 0:
                to_skip -= 1
            else:
                yield parse_message(stream, text)


async def _read_frames(
    engine: Engine,
    path: str,
    params: dict[str, Any],
    decoder: FrameDecoder | LineDecoder,
) -> AsyncGenerator[Frame, None]:
    async with aclosing(engine.stream("GET", path, params, None)) as body:
        async for chunk in body:
            for frame in decoder.feed(chunk):
                yield frame
    for frame in decoder.flush():
        yield frame


def parameters(options: api.LogSubscriptionOptions) -> dict[str, Any]:
    """Convert the options to query parameters. A tail of -n selects the last n - 1 lines."""
    streams = options.streams or _STREAMS.values()
    params: dict[str, Any] = {
        "follow": int(options.follow),
        "timestamps": 1,
        "details": 1,
        "stdout": int(api.LogStream.LOG_STREAM_STDOUT in streams),
        "stderr": int(api.LogStream.LOG_STREAM_STDERR in streams),
        "tail": str(-options.tail - 1) if options.tail < 0 else "all",
    }
    if options.HasField("since"):
        params["since"] = f"{options.since.seconds}.{options.since.nanos:09d}"
    if until := task_logs.get_until(options):
        params["until"] = f"{until.seconds}.{until.nanos:09d}"
    return params


def parse_message(stream: api.LogStream.ValueType, text: bytes) -> api.LogMessage:
    """Parse a log entry in the format `<timestamp> <details> <line>`.

    An entry without a timestamp comes from the engine itself and is returned unchanged.
    """
    prefix, _, rest = text.partition(b" ")
    timestamp = timestamps.parse(prefix.decode(errors="replace"))
    if timestamp is None:
        return api.LogMessage(stream=stream, data=text)
    details, _, line = rest.partition(b" ")
    message = api.LogMessage(stream=stream, data=line)
    message.timestamp.seconds, message.timestamp.nanos = timestamp
    for detail in details.decode(errors="replace").split(","):
        key, equals, value = detail.partition("=")
        if equals:
            message.attrs.add(key=unquote_plus(key), value=unquote_plus(value))
    return message
