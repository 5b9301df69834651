"""The state of an HTTP/2 server connection: framing, streams and flow control.

All memory that a client can consume is bounded: frames, header blocks, the number of streams, each
stream's window, and ping replies that the client has not read.

Frames that cause work without advancing a request are rate limited. Each response frame earns
credit, because gRPC clients reply to data with pings, settings and window updates.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

import hpack

from swarmd.rpc.http2 import frames, validation
from swarmd.rpc.http2.frames import ProtocolError
from swarmd.rpc.http2.stream import Headers, Stream
from swarmd.rpc.throttling import TokenBucket

MAX_HEADER_BYTES: Final = 64 << 10
# The advertised limit is advisory. Decoding more lets us reject the call and keep the connection.
_MAX_DECODED_HEADER_BYTES: Final = 2 * MAX_HEADER_BYTES
_MAX_CONTINUATIONS: Final = 64
_MAX_REASON_BYTES: Final = 256
_MIN_GOAWAY_BYTES: Final = 8
_CREDIT_PER_FRAME: Final = 4
_STREAMS_PER_TOKEN: Final = 50  # changing the initial window visits every stream
_SMALL_INCREMENT: Final = 1 << 10
_SETTING_RANGES: Final = {
    frames.ENABLE_PUSH: range(2),
    frames.MAX_FRAME_SIZE: range(frames.MAX_PAYLOAD_BYTES, 1 << 24),
}
_WINDOW: Final = 16 << 20  # refilled on arrival: the streams' own windows bound the memory
_MAX_SLICE_BYTES: Final = 128 << 10  # sent from one response before switching to the next
_FIXED_SIZES: Final = {
    frames.PRIORITY: 5,
    frames.RST_STREAM: 4,
    frames.PING: 8,
    frames.WINDOW_UPDATE: 4,
}
_CONNECTION_FRAMES: Final = frozenset({frames.SETTINGS, frames.PING, frames.GOAWAY})


class Limits(NamedTuple):
    """The limits of one connection."""

    streams: int
    control_burst: int
    control_rate: int
    """Control frames per second."""
    is_proxy: bool = False
    """Exempts resets and window updates, so that one client of a proxy cannot disconnect it."""


class Connection:
    """One connection. It calls `accept` for each new request and `write` with outgoing bytes."""

    def __init__(
        self,
        write: Callable[[bytes], None],
        accept: Callable[[Stream, Headers], None],
        limits: Limits,
    ) -> None:
        self._write = write
        self._accept = accept
        self._decoder = hpack.Decoder(_MAX_DECODED_HEADER_BYTES)
        self._input = b""
        self._preface = frames.PREFACE  # the part not yet received
        self._block = bytearray()  # the header block being assembled
        self._block_id = self._block_flags = self._continuations = 0
        self._streams: dict[int, Stream] = {}
        self._last_id = 0
        self._previous_last_id = 0  # before the current `receive`
        self._ready: OrderedDict[int, Stream] = OrderedDict()  # have output; served round-robin
        self._blocked: OrderedDict[int, Stream] = OrderedDict()  # by the connection window
        self._send_window = self._initial_send_window = frames.DEFAULT_WINDOW
        self._consumed = self._unread = 0
        self._paused = False
        self._has_settings = False
        self._final_id: int | None = None  # sent in GOAWAY
        self._output: list[bytes] = []
        self._advertise(limits)
        self._output.append(frames.window_update(0, _WINDOW - frames.DEFAULT_WINDOW))

    @property
    def incomplete(self) -> int | None:
        """The ID of the stream with an unfinished header block, or 0 during the preface."""
        return (self._block_id or None) if self._has_settings else 0

    @property
    def is_used(self) -> bool:
        """Whether the client has opened a stream."""
        return self._last_id > 0

    def set_limits(self, limits: Limits) -> None:
        self._advertise(limits)
        self._flush()

    def receive(self, data: bytes) -> None:
        """Process incoming bytes. After a ProtocolError, the caller must close the socket."""
        self._previous_last_id = self._last_id
        try:
            self._parse(self._consume_preface(data) if self._preface else self._input + data)
            if self._unread > self._limits.control_burst + self._limits.streams:
                raise ProtocolError("the client does not read", frames.ENHANCE_YOUR_CALM)  # noqa: TRY301
        except ProtocolError as error:
            self.go_away(error.code, str(error))
            raise
        self._flush()

    def pause(self) -> None:
        """Stop sending responses until `resume`, because the socket buffer is full."""
        self._paused = True

    def resume(self) -> None:
        self._paused, self._unread = False, 0
        self._flush()

    def ping(self) -> None:
        self._queue_control(frames.frame(frames.PING, 0, 0, bytes(8)))
        self._flush()

    def go_away(self, code: int = frames.NO_ERROR, reason: str = "") -> None:
        """Send GOAWAY and refuse new streams, which the client can safely retry elsewhere."""
        if self._final_id is None:
            self._final_id = self._last_id
        payload = (
            self._final_id.to_bytes(4) + code.to_bytes(4) + reason.encode()[:_MAX_REASON_BYTES]
        )
        self._queue_control(frames.frame(frames.GOAWAY, 0, 0, payload))
        self._flush()

    def close(self) -> None:
        """Close all streams after the socket has closed."""
        for stream in list(self._streams.values()):
            self._remove_stream(stream)

    # StreamOwner interface.

    def schedule(self, stream: Stream) -> None:
        self._ready[stream.id] = stream
        self._flush()

    def grant(self, stream: Stream, size: int) -> None:
        self._queue_control(frames.window_update(stream.id, size))
        self._flush()

    def reset(self, stream: Stream, code: int) -> None:
        self._queue_control(frames.reset(stream.id, code))
        self._remove_stream(stream)
        self._flush()

    # Receiving.

    def _consume_preface(self, data: bytes) -> bytes:
        expected = self._preface[: len(data)]
        if not data.startswith(expected):
            raise ProtocolError("this port serves gRPC over HTTP/2")
        self._preface = self._preface[len(expected) :]
        return data[len(expected) :]

    def _parse(self, data: bytes) -> None:
        offset = 0
        while (start := offset + frames.HEADER.size) <= len(data):
            size_and_kind, flags, stream_id = frames.HEADER.unpack_from(data, offset)
            size, kind = size_and_kind >> 8, size_and_kind & 0xFF
            if size > frames.MAX_PAYLOAD_BYTES or size != _FIXED_SIZES.get(kind, size):
                reason = f"a frame of type {kind} cannot have {size} bytes"
                raise ProtocolError(reason, frames.FRAME_SIZE_ERROR)
            if start + size > len(data):
                break
            offset = start + size
            self._on_frame(kind, flags, stream_id & frames.MAX_UINT31, data[start:offset])
        self._input = data[offset:]

    def _on_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if not self._has_settings and (kind != frames.SETTINGS or flags & frames.ACK):
            raise ProtocolError("the first frame must be SETTINGS")
        if self._block_id or kind == frames.CONTINUATION:
            if kind != frames.CONTINUATION or not 0 < stream_id == self._block_id:
                raise ProtocolError("the frames of a header block are out of order")
            self._continuations += 1
            self._on_header_fragment(flags, payload)
        elif kind == frames.HEADERS:
            self._on_headers(flags, stream_id, payload)
        elif kind == frames.DATA:
            self._on_data(flags, stream_id, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._on_window_update(stream_id, int.from_bytes(payload) & frames.MAX_UINT31)
        elif kind == frames.RST_STREAM:
            self._on_reset(stream_id)
        else:
            self._on_control_frame(kind, flags, stream_id, payload)

    def _on_reset(self, stream_id: int) -> None:
        stream = self._find(stream_id)
        # Cancelling a call that has had a chance to run is free.
        if (stream is None or stream_id > self._previous_last_id) and not self._limits.is_proxy:
            self._charge("stream resets")
        if stream is not None:
            self._remove_stream(stream)

    def _on_control_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        """Handle PING and SETTINGS. PRIORITY, GOAWAY and unknown types need no action."""
        self._charge("control frames")
        misplaced = kind in _CONNECTION_FRAMES if stream_id else kind == frames.PRIORITY
        if misplaced or kind == frames.PUSH_PROMISE:
            raise ProtocolError(f"a frame of type {kind} is not allowed on stream {stream_id}")
        if kind == frames.PING and not flags & frames.ACK:
            self._queue_control(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._on_settings(payload)
        elif kind == frames.SETTINGS and payload:
            raise ProtocolError("a SETTINGS acknowledgement must be empty", frames.FRAME_SIZE_ERROR)
        elif kind == frames.GOAWAY and len(payload) < _MIN_GOAWAY_BYTES:
            raise ProtocolError("truncated GOAWAY frame", frames.FRAME_SIZE_ERROR)
        elif kind == frames.PRIORITY:
            _check_priority(stream_id, payload)

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id % 2 == 0:
            raise ProtocolError("client stream IDs must be odd")
        self._block_id, self._block_flags = stream_id, flags
        self._continuations = 0
        if flags & frames.HAS_PRIORITY:
            _check_priority(stream_id, frames.strip_padding(flags & frames.PADDED, payload))
        self._on_header_fragment(flags, frames.strip_padding(flags, payload))

    def _on_header_fragment(self, flags: int, part: bytes) -> None:
        self._block += part
        if len(self._block) > _MAX_DECODED_HEADER_BYTES or self._continuations > _MAX_CONTINUATIONS:
            raise ProtocolError("a header block is too long", frames.ENHANCE_YOUR_CALM)
        if not flags & frames.END_HEADERS:
            return
        try:  # decode even for a refused stream, because each block updates the HPACK table
            headers = list(self._decoder.decode(bytes(self._block), raw=True))
        except hpack.HPACKError as error:
            # hpack's own message can quote the entire block.
            reason = f"invalid header block ({type(error).__name__})"
            raise ProtocolError(reason, frames.COMPRESSION_ERROR) from error
        stream_id, self._block_id = self._block_id, 0
        self._block.clear()
        ends_stream = bool(self._block_flags & frames.END_STREAM)
        try:
            if stream_id > self._last_id:
                self._open(stream_id, headers, ends_stream=ends_stream)
            else:
                self._on_trailers(stream_id, headers, ends_stream=ends_stream)
        except validation.MalformedError:
            self._reject(stream_id, frames.PROTOCOL_ERROR)

    def _open(self, stream_id: int, headers: Headers, *, ends_stream: bool) -> None:
        self._last_id = stream_id
        if len(self._streams) >= self._limits.streams or self._final_id is not None:
            self._reject(stream_id, frames.REFUSED_STREAM)
            return
        length = validation.check_request(headers)
        if length and ends_stream:
            raise validation.MalformedError
        stream = self._streams[stream_id] = Stream(
            self, stream_id, send_window=self._initial_send_window
        )
        stream.request_ended, stream.remaining_length = ends_stream, length
        self._accept(stream, headers)

    def _on_trailers(self, stream_id: int, headers: Headers, *, ends_stream: bool) -> None:
        if stream := self._streams.get(stream_id):
            if not stream.request_ended:
                validation.check_trailers(headers, ends_stream=ends_stream)
            stream.receive(b"", 0, last=True)
        elif any(name.startswith(b":") for name, _ in headers):
            raise ProtocolError(f"new stream {stream_id} must have an ID above {self._last_id}")
        else:  # trailers may have been in flight when the stream was closed
            self._charge("frames on closed streams")

    def _reject(self, stream_id: int, code: int) -> None:
        self._charge("rejected streams")
        self._queue_control(frames.reset(stream_id, code))
        if stream := self._streams.get(stream_id):
            self._remove_stream(stream)

    def _on_data(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._consumed += len(payload)
        if self._consumed > _WINDOW // 4:
            self._queue_control(frames.window_update(0, self._consumed))
            self._consumed = 0
        data = frames.strip_padding(flags & frames.PADDED, payload)
        stream, last = self._find(stream_id), bool(flags & frames.END_STREAM)
        if not data and not (last and (stream or self._limits.is_proxy)):
            self._charge("empty DATA frames")
        if stream is not None:
            stream.receive(data, len(payload), last=last)

    def _on_window_update(self, stream_id: int, size: int) -> None:
        if not size:
            raise ProtocolError("the window increment must not be 0")
        is_useful = size >= _SMALL_INCREMENT and (not stream_id or stream_id in self._streams)
        if not is_useful and not self._limits.is_proxy:
            self._charge("window updates")
        if not stream_id:
            self._send_window = _check_window(self._send_window + size)
        elif stream := self._find(stream_id):
            self._adjust_window(stream, size)

    def _on_settings(self, payload: bytes) -> None:
        """Apply the client's settings.

        Only the window size has an effect, because the server uses the minimum frame size limit and
        no HPACK table.
        """
        if len(payload) % frames.SETTING.size:
            raise ProtocolError("truncated SETTINGS frame", frames.FRAME_SIZE_ERROR)
        self._has_settings = True
        previous_window = self._initial_send_window
        for setting, value in frames.SETTING.iter_unpack(payload):
            if setting == frames.INITIAL_WINDOW_SIZE:
                self._initial_send_window = _check_window(value)
            elif setting in _SETTING_RANGES and value not in _SETTING_RANGES[setting]:
                raise ProtocolError(f"invalid value {value} for setting {setting}")
        if change := self._initial_send_window - previous_window:
            self._charge("window size changes", len(self._streams) // _STREAMS_PER_TOKEN)
            for stream in self._streams.values():
                self._adjust_window(stream, change)
        self._queue_control(frames.frame(frames.SETTINGS, frames.ACK, 0))

    def _adjust_window(self, stream: Stream, size: int) -> None:
        stream.send_window = _check_window(stream.send_window + size)
        if stream.can_send:
            self._ready[stream.id] = stream

    def _find(self, stream_id: int) -> Stream | None:
        """Return the stream, or None if it is closed. Its frames may still be in flight."""
        if not 0 < stream_id <= self._last_id:
            raise ProtocolError(f"stream {stream_id} was never opened")
        return self._streams.get(stream_id)

    def _remove_stream(self, stream: Stream) -> None:
        del self._streams[stream.id]
        self._ready.pop(stream.id, None)
        self._blocked.pop(stream.id, None)
        stream.close()

    def _charge(self, description: str, cost: int = 1) -> None:
        if not self._control_frames.spend(cost):
            raise ProtocolError(f"too many {description}", frames.ENHANCE_YOUR_CALM)

    # Sending.

    def _advertise(self, limits: Limits) -> None:
        self._limits = limits
        self._control_frames = TokenBucket(limits.control_burst, limits.control_rate)
        settings = {
            frames.MAX_CONCURRENT_STREAMS: limits.streams,
            frames.MAX_HEADER_LIST_SIZE: MAX_HEADER_BYTES,
        }
        self._queue_control(frames.settings(settings))

    def _queue_control(self, frame: bytes) -> None:
        self._output.append(frame)
        self._unread += self._paused

    def _flush(self) -> None:
        while not self._paused:
            # Headers and trailers are not flow-controlled, so ready streams need no window.
            queue = self._blocked if self._blocked and self._send_window else self._ready
            if not queue:
                break
            self._queue_response(queue.popitem(last=False)[1])
            self._write_output()  # may call `pause`
        self._write_output()

    def _queue_response(self, stream: Stream) -> None:
        response_frames, size = stream.pop_frames(min(self._send_window, _MAX_SLICE_BYTES))
        self._output += response_frames
        self._control_frames.tokens += _CREDIT_PER_FRAME * len(response_frames)
        self._send_window -= size
        if stream.response_ended:
            if not stream.request_ended:
                self._output.append(frames.reset(stream.id, frames.NO_ERROR))
            self._remove_stream(stream)
        elif stream.can_send:
            (self._ready if self._send_window else self._blocked)[stream.id] = stream

    def _write_output(self) -> None:
        if self._output:
            output, self._output = self._output, []
            self._write(b"".join(output))


def _check_priority(stream_id: int, priority: bytes) -> None:
    if int.from_bytes(priority[:4]) & frames.MAX_UINT31 == stream_id:
        raise ProtocolError(f"stream {stream_id} depends on itself")


def _check_window(size: int) -> int:
    if size > frames.MAX_UINT31:
        raise ProtocolError("the window must be smaller than 2 GiB", frames.FLOW_CONTROL_ERROR)
    return size
