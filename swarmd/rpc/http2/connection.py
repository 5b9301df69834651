"""One client's connection: its frames become streams, and their responses frames.

Everything that a client can make us hold has a bound: a frame, a header block, the number of
streams, each stream's window, and the replies to its pings while it does not read.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import hpack

from swarmd.rpc.http2 import frames
from swarmd.rpc.http2.frames import ProtocolError
from swarmd.rpc.http2.stream import Headers, Stream

MOST_HEADER_BYTES: Final = 64 << 10
MOST_UNREAD: Final = 100_000  # control frames, of 17 bytes at most
_WINDOW: Final = 16 << 20  # refilled on arrival: the streams' own windows bound the memory
_SLICE: Final = 128 << 10  # of one response, before the next has its turn
_SIZES: Final = {frames.PRIORITY: 5, frames.RST_STREAM: 4, frames.PING: 8, frames.WINDOW_UPDATE: 4}
_OF_CONNECTION: Final = frozenset({frames.SETTINGS, frames.PING, frames.GOAWAY})


class Connection:
    """Calls `accept` for each new request, and `write` with the bytes for the client.

    The client may have `most_streams` open, and send `window` bytes on each before they are read.
    """

    def __init__(
        self,
        write: Callable[[bytes], None],
        accept: Callable[[Stream, Headers], None],
        *,
        most_streams: int,
        window: int,
    ) -> None:
        assert window >= frames.FIRST_WINDOW  # which a client may use before it has our settings
        self._write = write
        self._accept = accept
        self._most_streams = most_streams
        self._stream_window = window
        self._decoder = hpack.Decoder(MOST_HEADER_BYTES)
        self._input = b""
        self._preface = frames.PREFACE  # the part that is still to come
        self._block = bytearray()  # headers so far, where they take several frames
        self._block_id = self._block_flags = 0
        self._streams: dict[int, Stream] = {}
        self._last_id = 0
        self._ready: OrderedDict[int, Stream] = OrderedDict()  # with something to send, in turn
        self._send_window = self._first_send_window = frames.FIRST_WINDOW
        self._consumed = self._unread = 0
        self._paused = False
        ours = {frames.MAX_CONCURRENT_STREAMS: most_streams, frames.INITIAL_WINDOW_SIZE: window}
        self._output = [
            frames.settings(ours),
            frames.window_update(0, _WINDOW - frames.FIRST_WINDOW),
        ]

    def receive(self, data: bytes) -> None:
        """Take the client's bytes, and reply. After a ProtocolError the caller has to close."""
        try:
            self._parse(self._after_preface(data) if self._preface else self._input + data)
            if self._unread > MOST_UNREAD:
                raise ProtocolError("the client does not read", frames.ENHANCE_YOUR_CALM)  # noqa: TRY301
        except ProtocolError as error:
            self.go_away(error.code, str(error))
            raise
        self._flush()

    def pause(self) -> None:
        """The socket is full: responses wait until `resume`."""
        self._paused = True

    def resume(self) -> None:
        self._paused, self._unread = False, 0
        self._flush()

    def ping(self) -> None:
        self._control(frames.frame(frames.PING, 0, 0, bytes(8)))
        self._flush()

    def go_away(self, code: int = frames.NO_ERROR, reason: str = "") -> None:
        """Refuse new streams from now on; the client may safely try those elsewhere."""
        self._most_streams = 0
        payload = self._last_id.to_bytes(4) + code.to_bytes(4) + reason.encode()
        self._control(frames.frame(frames.GOAWAY, 0, 0, payload))
        self._flush()

    def close(self) -> None:
        """The socket is gone: reset every stream."""
        for stream in list(self._streams.values()):
            self._forget(stream)

    # What streams ask for.

    def schedule(self, stream: Stream) -> None:
        self._ready[stream.id] = stream
        self._flush()

    def grant(self, stream: Stream, size: int) -> None:
        self._control(frames.window_update(stream.id, size))
        self._flush()

    def reset(self, stream: Stream, code: int) -> None:
        self._control(frames.reset(stream.id, code))
        self._forget(stream)
        self._flush()

    # From the client.

    def _after_preface(self, data: bytes) -> bytes:
        expected = self._preface[: len(data)]
        if not data.startswith(expected):
            raise ProtocolError("this port speaks gRPC over HTTP/2")
        self._preface = self._preface[len(expected) :]
        return data[len(expected) :]

    def _parse(self, data: bytes) -> None:
        at = 0
        while (start := at + frames.HEAD.size) <= len(data):
            word, flags, stream_id = frames.HEAD.unpack_from(data, at)
            size, kind = word >> 8, word & 0xFF
            if size > frames.LONGEST or size != _SIZES.get(kind, size):
                reason = f"a frame of type {kind} cannot have {size} bytes"
                raise ProtocolError(reason, frames.FRAME_SIZE_ERROR)
            if start + size > len(data):
                break
            at = start + size
            self._frame(kind, flags, stream_id & frames.LARGEST, data[start:at])
        self._input = data[at:]

    def _frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        if self._block_id or kind == frames.CONTINUATION:
            if kind != frames.CONTINUATION or not 0 < stream_id == self._block_id:
                raise ProtocolError("the frames of a header block are out of order")
            self._header_part(flags, payload)
        elif kind == frames.HEADERS:
            self._headers(flags, stream_id, payload)
        elif kind == frames.DATA:
            self._data(flags, stream_id, payload)
        elif kind == frames.WINDOW_UPDATE:
            self._window_update(stream_id, int.from_bytes(payload) & frames.LARGEST)
        elif kind == frames.RST_STREAM:
            if stream := self._find(stream_id):
                self._forget(stream)
        else:
            self._other(kind, flags, stream_id, payload)

    def _other(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        """Priorities, unknown types and a client's GOAWAY ask nothing of a server."""
        if kind == frames.PUSH_PROMISE or (stream_id and kind in _OF_CONNECTION):
            raise ProtocolError(f"a frame of type {kind} is not allowed on stream {stream_id}")
        if kind == frames.PING and not flags & frames.ACK:
            self._control(frames.frame(frames.PING, frames.ACK, 0, payload))
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._settings(payload)

    def _headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id % 2 == 0:
            raise ProtocolError("a client's streams have odd ids")
        self._block_id, self._block_flags = stream_id, flags
        self._header_part(flags, frames.content(flags, payload))

    def _header_part(self, flags: int, part: bytes) -> None:
        self._block += part
        if len(self._block) > MOST_HEADER_BYTES:
            raise ProtocolError("a header block is too long", frames.ENHANCE_YOUR_CALM)
        if not flags & frames.END_HEADERS:
            return
        try:  # also for a stream that is refused: each block changes the table for the next
            headers = self._decoder.decode(bytes(self._block), raw=True)
        except hpack.HPACKError as error:
            raise ProtocolError(f"bad headers: {error}", frames.COMPRESSION_ERROR) from error
        stream_id, self._block_id = self._block_id, 0
        self._block.clear()
        if stream_id > self._last_id:
            self._open(stream_id, headers)
        elif stream := self._streams.get(stream_id):
            stream.receive(b"", 0, last=True)  # trailers, in which gRPC's requests say nothing

    def _open(self, stream_id: int, headers: Headers) -> None:
        self._last_id = stream_id
        if len(self._streams) >= self._most_streams:
            self._control(frames.reset(stream_id, frames.REFUSED_STREAM))
            return
        stream = self._streams[stream_id] = Stream(
            self, stream_id, receives=self._stream_window, sends=self._first_send_window
        )
        stream.request_ended = bool(self._block_flags & frames.END_STREAM)
        self._accept(stream, headers)

    def _data(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._consumed += len(payload)
        if self._consumed > _WINDOW // 4:
            self._control(frames.window_update(0, self._consumed))
            self._consumed = 0
        if stream := self._find(stream_id):
            data = frames.content(flags & frames.PADDED, payload)
            stream.receive(data, len(payload), last=bool(flags & frames.END_STREAM))

    def _window_update(self, stream_id: int, size: int) -> None:
        if not size:
            raise ProtocolError("a window update of no bytes")
        if not stream_id:
            self._send_window = _window(self._send_window + size)
        elif stream := self._find(stream_id):
            self._widen(stream, size)

    def _settings(self, payload: bytes) -> None:
        """Only the window matters: our frames have the least size, and our headers use no table."""
        if len(payload) % frames.SETTING.size:
            raise ProtocolError("a setting is cut short", frames.FRAME_SIZE_ERROR)
        theirs = dict(frames.SETTING.iter_unpack(payload))
        before = self._first_send_window
        self._first_send_window = _window(theirs.get(frames.INITIAL_WINDOW_SIZE, before))
        if change := self._first_send_window - before:
            for stream in self._streams.values():
                self._widen(stream, change)
        self._control(frames.frame(frames.SETTINGS, frames.ACK, 0))

    def _widen(self, stream: Stream, size: int) -> None:
        stream.send_window = _window(stream.send_window + size)
        if stream.can_send:
            self._ready[stream.id] = stream

    def _find(self, stream_id: int) -> Stream | None:
        """None for a closed stream: the client's frames may have crossed its end."""
        if not 0 < stream_id <= self._last_id:
            raise ProtocolError(f"stream {stream_id} was never opened")
        return self._streams.get(stream_id)

    def _forget(self, stream: Stream) -> None:
        del self._streams[stream.id]
        self._ready.pop(stream.id, None)
        stream.close()

    # To the client.

    def _control(self, frame: bytes) -> None:
        self._output.append(frame)
        self._unread += self._paused

    def _flush(self) -> None:
        while self._ready and self._send_window and not self._paused:
            self._take(self._ready.popitem(last=False)[1])
            self._write_output()  # which may pause us
        self._write_output()

    def _take(self, stream: Stream) -> None:
        taken, size = stream.take(min(self._send_window, _SLICE))
        self._output += taken
        self._send_window -= size
        if stream.response_ended:
            if not stream.request_ended:
                self._output.append(frames.reset(stream.id, frames.NO_ERROR))
            self._forget(stream)
        elif stream.can_send:
            self._ready[stream.id] = stream

    def _write_output(self) -> None:
        if self._output:
            output, self._output = self._output, []
            self._write(b"".join(output))


def _window(size: int) -> int:
    if size > frames.LARGEST:
        raise ProtocolError("a window of 2 GiB or more", frames.FLOW_CONTROL_ERROR)
    return size
