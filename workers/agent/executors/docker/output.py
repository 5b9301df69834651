"""Read a container's output in blocks.

Each frame from the engine has a stream byte, three padding bytes, a length and the payload. A frame
on the system error stream aborts the response, usually because the log is corrupt. A container with
a TTY has a single stream without frames.
"""

import struct
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from itertools import groupby
from operator import attrgetter
from typing import Any, Final
from urllib.parse import unquote_plus

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime import log_blocks, task_logs
from swarmd.rules.runtime.log_blocks import Origin, Passage
from workers.agent.executors.docker import timestamps
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import ExecutorError

_HEADER: Final = struct.Struct(">BxxxL")
_BLOCK_BYTES: Final = 64 << 10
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
    engine: Engine, name: str, origin: Origin, options: api.LogSubscriptionOptions, *, tty: bool
) -> AsyncGenerator[api.LogMessage, None]:
    """Yield the lines selected by `options`. Raise ExecutorError on failure."""
    decoder = LineDecoder() if tty else FrameDecoder()
    path, params, to_skip = f"/containers/{name}/logs", parameters(options), max(0, options.tail)
    if options.tail < 0 and "until" in params:
        # The engine applies the tail first, so count the lines and skip all but the last ones.
        params["tail"] = "all"
        counted = _read_frames(engine, path, params | {"follow": 0}, type(decoder)())
        to_skip = options.tail + 1
        async with aclosing(counted):
            async for frames in counted:
                to_skip += len(frames)
    async with aclosing(_read_frames(engine, path, params, decoder)) as batches:
        async for frames in batches:
            passages = [parse_entry(*frame, origin) for frame in frames[max(0, to_skip) :]]
            to_skip -= len(frames)
            for _, group in groupby(passages, attrgetter("origin")):
                yield log_blocks.pack(list(group))


async def _read_frames(
    engine: Engine,
    path: str,
    params: dict[str, Any],
    decoder: FrameDecoder | LineDecoder,
) -> AsyncGenerator[list[Frame], None]:
    async with aclosing(engine.stream("GET", path, params, None)) as body:
        async for chunk in body:
            for start in range(0, len(chunk), _BLOCK_BYTES):
                frames: list[Frame] = []
                try:
                    frames += decoder.feed(chunk[start : start + _BLOCK_BYTES])
                except ExecutorError:
                    yield frames  # those before the error
                    raise
                yield frames
    yield list(decoder.flush())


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


def parse_entry(stream: api.LogStream.ValueType, text: bytes, origin: Origin) -> Passage:
    """Parse a log entry in the format `<timestamp> <details> <line>`.

    An entry without a timestamp comes from the engine itself and is returned unchanged.
    """
    prefix, _, rest = text.partition(b" ")
    timestamp = timestamps.parse(prefix.decode(errors="replace"))
    if timestamp is None:
        return Passage(0, stream, text, origin)
    details, _, line = rest.partition(b" ")
    if details:
        pairs = (detail.partition("=") for detail in details.decode(errors="replace").split(","))
        attributes = (
            (unquote_plus(key), unquote_plus(value)) for key, sign, value in pairs if sign
        )
        origin = origin._replace(attributes=tuple(attributes))
    seconds, nanos = timestamp
    return Passage(max(0, seconds) * times.NANOS + nanos, stream, line, origin)
