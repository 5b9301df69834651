"""Tests for the HTTP/2 server against h2, a client that raises on any protocol violation."""

import asyncio
import contextlib
from collections import defaultdict
from random import Random

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error
from hypothesis import given, seed
from hypothesis import strategies as st

from swarmd.rpc.http2 import frames
from swarmd.rpc.http2.connection import Connection, Limits
from swarmd.rpc.http2.frames import ProtocolError, frame

REQUEST = [(":method", "POST"), (":scheme", "https"), (":path", "/a"), (":authority", "b")]
HEADERS = frames.header_block([(":status", "200")])
TRAILERS = frames.header_block([("grpc-status", "0")])
WINDOW = 1 << 16
LIMITS = Limits(streams=4, control_burst=100, control_rate=0)


class Pair:
    """An h2 client and a server connection, linked in memory."""

    def __init__(self, rng=None, limits=LIMITS):
        self.rng = rng or Random(0)
        self.streams, self.headers, self.written = {}, {}, []
        self.events, self.bodies = [], defaultdict(bytes)
        self.server = Connection(self.written.append, self.accept, limits)
        self.client = H2Connection()
        self.client.initiate_connection()
        self.exchange()

    def accept(self, stream, headers):
        self.streams[stream.id], self.headers[stream.id] = stream, dict(headers)

    def open(self, *headers, **options):
        stream_id = self.client.get_next_available_stream_id()
        self.client.send_headers(stream_id, [*REQUEST, *headers], **options)
        self.exchange()
        return self.streams[stream_id]

    def exchange(self, *, reading=True):
        """Exchange data until both sides are idle, splitting client data into random chunks."""
        while (data := self.client.data_to_send()) or self.written:
            while data:
                size = self.rng.choice((1, 7, 500, 40_000))
                self.server.receive(data[:size])
                data = data[size:]
            for event in self.client.receive_data(self.pop_output()):
                self.events.append(event)
                if isinstance(event, events.DataReceived):
                    self.bodies[event.stream_id] += event.data
                    self.client.increment_flow_control_window(len(event.data))
                    if reading and not self.client.streams[event.stream_id].closed:
                        self.client.increment_flow_control_window(len(event.data), event.stream_id)

    def pop_output(self):
        data = b"".join(self.written)
        self.written.clear()
        return data

    def get_events(self, kind):
        return [event for event in self.events if isinstance(event, kind)]


async def echo(stream):
    stream.send(HEADERS, await stream.read(1 << 30), TRAILERS)
    await stream.drain()


@pytest.mark.parametrize("rng_seed", range(20))
async def test_echo_with_random_sizes_chunks_and_padding(rng_seed):
    rng = Random(rng_seed)
    pair = Pair(rng)
    pair.client.update_settings({frames.INITIAL_WINDOW_SIZE: rng.choice((900, WINDOW, 1 << 20))})
    streams = [pair.open(priority_weight=rng.choice((None, 5))) for _ in range(4)]
    bodies = {
        stream.id: rng.randbytes(rng.choice((1, 1 << 14, WINDOW, 200_000))) for stream in streams
    }
    echoes = asyncio.gather(*map(echo, streams))
    unsent = dict(bodies)
    async with asyncio.timeout(60):
        while not echoes.done():
            for stream_id in [stream_id for stream_id, body in unsent.items() if body]:
                size = rng.randrange(1, 16_000)
                if pair.client.local_flow_control_window(stream_id) >= frames.MAX_PAYLOAD_BYTES:
                    part, unsent[stream_id] = unsent[stream_id][:size], unsent[stream_id][size:]
                    pair.client.send_data(
                        stream_id, part, not unsent[stream_id], rng.choice((None, 0, 255))
                    )
            await asyncio.sleep(0)
            pair.exchange()
    assert bodies == pair.bodies
    assert 4 == len(pair.get_events(events.TrailersReceived))


def test_headers_can_span_frames():
    pair = Pair()
    assert b"~" * 20_000 == pair.headers[pair.open(("long", "~" * 20_000)).id][b"long"]


def test_blocked_stream_does_not_block_others_and_resumes():
    pair = Pair()
    stuck, other = pair.open(end_stream=True), pair.open(end_stream=True)
    stuck.send(HEADERS, bytes(100_000), TRAILERS)
    other.send(HEADERS, b"beat", TRAILERS)
    pair.exchange(reading=False)
    assert (frames.DEFAULT_WINDOW, b"beat") == (len(pair.bodies[stuck.id]), pair.bodies[other.id])
    pair.client.update_settings({frames.INITIAL_WINDOW_SIZE: 1 << 20})
    pair.exchange(reading=False)
    assert 100_000 == len(pair.bodies[stuck.id])


def test_responses_wait_while_the_socket_is_full():
    pair = Pair()
    stream = pair.open(end_stream=True)
    pair.server.pause()
    stream.send(HEADERS, b"late", TRAILERS)
    assert b"" == pair.pop_output()
    pair.server.resume()
    pair.exchange()
    assert b"late" == pair.bodies[stream.id]


def test_early_response_resets_request_stream():
    pair = Pair()
    pair.open().send(HEADERS, b"", TRAILERS)
    pair.exchange()
    assert [frames.NO_ERROR] == [event.error_code for event in pair.get_events(events.StreamReset)]


async def test_reset_cancels_reader_and_frees_stream_slot():
    pair = Pair()
    for _ in range(10):
        stream = pair.open()
        reader = asyncio.create_task(stream.read(1))
        await asyncio.sleep(0)
        pair.client.reset_stream(stream.id)
        pair.exchange()
        await asyncio.wait([reader])
        assert reader.cancelled()


def open_stream(stream_id, fields=REQUEST):
    return frame(frames.HEADERS, frames.END_HEADERS, stream_id, frames.header_block(fields))


def test_stream_over_limit_is_refused():
    pair = Pair()
    pair.server.receive(b"".join(map(open_stream, (1, 3, 5, 7, 9))))
    assert frames.reset(9, frames.REFUSED_STREAM) == pair.pop_output()


def test_streams_are_refused_after_goaway():
    pair = Pair()
    pair.server.go_away()
    pair.server.receive(open_stream(1))
    assert pair.pop_output().endswith(frames.reset(1, frames.REFUSED_STREAM))


def test_stream_exceeding_its_window_is_reset():
    pair = Pair()
    pair.server.receive(open_stream(1) + b"".join(frames.data(1, bytes(WINDOW + 1))))
    assert frames.reset(1, frames.FLOW_CONTROL_ERROR) == pair.pop_output()


UNFINISHED = frame(frames.HEADERS, 0, 1)
VIOLATIONS = {
    "a lower stream ID": (open_stream(5) + open_stream(3), frames.PROTOCOL_ERROR),
    "priority on stream 0": (frame(frames.PRIORITY, 0, 0, b"abcde"), frames.PROTOCOL_ERROR),
    "a self-dependency": (frame(frames.PRIORITY, 0, 1, b"\0\0\0\1\0"), frames.PROTOCOL_ERROR),
    "an ack with payload": (frame(frames.SETTINGS, 1, 0, bytes(6)), frames.FRAME_SIZE_ERROR),
    "ENABLE_PUSH 2": (frames.settings({frames.ENABLE_PUSH: 2}), frames.PROTOCOL_ERROR),
    "MAX_FRAME_SIZE 1": (frames.settings({frames.MAX_FRAME_SIZE: 1}), frames.PROTOCOL_ERROR),
    "a short GOAWAY": (frame(frames.GOAWAY, 0, 0, bytes(4)), frames.FRAME_SIZE_ERROR),
    "an endless HPACK integer": (
        frame(frames.HEADERS, frames.END_HEADERS, 1, b"\xff" * 16_000),
        frames.COMPRESSION_ERROR,
    ),
    "empty continuations": (
        UNFINISHED + frame(frames.CONTINUATION, 0, 1) * 65,
        frames.ENHANCE_YOUR_CALM,
    ),
    "a frame too long": (frame(frames.DATA, 0, 1, bytes(20_000))[:9], frames.FRAME_SIZE_ERROR),
    "a short ping": (frame(frames.PING, 0, 0, b"x"), frames.FRAME_SIZE_ERROR),
    "half a setting": (frame(frames.SETTINGS, 0, 0, b"abc"), frames.FRAME_SIZE_ERROR),
    "data before headers": (frame(frames.DATA, 0, 1), frames.PROTOCOL_ERROR),
    "an even stream": (open_stream(2), frames.PROTOCOL_ERROR),
    "a push": (frame(frames.PUSH_PROMISE, 0, 1), frames.PROTOCOL_ERROR),
    "only padding": (frame(frames.HEADERS, frames.PADDED, 1, b"\x09"), frames.PROTOCOL_ERROR),
    "interrupted headers": (UNFINISHED + open_stream(3), frames.PROTOCOL_ERROR),
    "a huge window": (frames.window_update(0, frames.MAX_UINT31), frames.FLOW_CONTROL_ERROR),
    "endless headers": (
        UNFINISHED + frame(frames.CONTINUATION, 0, 1, bytes(frames.MAX_PAYLOAD_BYTES)) * 9,
        frames.ENHANCE_YOUR_CALM,
    ),
    "headers that inflate": (
        frame(frames.HEADERS, frames.END_HEADERS, 1, b"\x82" * 10_000),
        frames.COMPRESSION_ERROR,
    ),
}


@pytest.mark.parametrize("name", VIOLATIONS)
def test_protocol_violation_closes_connection_with_error_code(name):
    data, code = VIOLATIONS[name]
    pair = Pair()
    with pytest.raises(ProtocolError):
        pair.server.receive(data)
    pair.exchange()
    assert [code] == [event.error_code for event in pair.get_events(events.ConnectionTerminated)]


def test_client_that_pings_without_reading_is_dropped():
    pair, pings = Pair(limits=Limits(4, 6, 10**9)), frame(frames.PING, 0, 0, bytes(8)) * 11
    pair.server.receive(pings)
    pair.server.pause()
    with pytest.raises(ProtocolError, match="does not read"):
        pair.server.receive(pings)


def test_first_frame_must_be_settings():
    with pytest.raises(ProtocolError, match="must be SETTINGS"):
        Connection([].append, pytest.fail, LIMITS).receive(frames.PREFACE + open_stream(1))


def test_trailers_are_sent_while_the_connection_window_is_empty():
    pair = Pair()
    large, waiting, rejected = (pair.open(end_stream=True) for _ in range(3))
    large.send(HEADERS, bytes(frames.DEFAULT_WINDOW), TRAILERS)
    waiting.send(HEADERS, b"later", TRAILERS)
    rejected.send(b"", b"", HEADERS + TRAILERS)
    assert (False, True) == (waiting.response_ended, rejected.response_ended)
    pair.exchange()
    assert b"later" == pair.bodies[waiting.id]


def with_field(name, value):
    return open_stream(1, [*REQUEST, (name, value)])


MALFORMED = {
    "two paths": with_field(":path", "/b"),
    "a response pseudo-header": with_field(":status", "200"),
    "a late pseudo-header": open_stream(1, [*REQUEST[:3], ("a", "b"), REQUEST[3]]),
    "no scheme": open_stream(1, [REQUEST[0], *REQUEST[2:]]),
    "an empty path": open_stream(1, (dict(REQUEST) | {":path": ""}).items()),
    "upper case": with_field("Name", "x"),
    "a newline": with_field("name", "a\nb"),
    "connection": with_field("connection", "close"),
    "te": with_field("te", "gzip"),
    "an invalid length": with_field("content-length", "x"),
    "a short body": with_field("content-length", "2") + frame(frames.DATA, 1, 1, b"x"),
    "a long body": with_field("content-length", "0") + frame(frames.DATA, 0, 1, b"x"),
    "trailers without END_STREAM": open_stream(1) + open_stream(1, [("a", "b")]),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_request_that_h2_rejects_is_reset(name):
    reference = H2Connection(H2Configuration(client_side=False))
    with pytest.raises(H2Error):
        reference.receive_data(frames.PREFACE + frames.settings({}) + MALFORMED[name])
    pair = Pair()
    pair.server.receive(MALFORMED[name] + open_stream(3))
    assert frames.reset(1, frames.PROTOCOL_ERROR) == pair.pop_output()
    assert [3] == [stream.id for stream in pair.streams.values() if not stream.closed]


FLOODS = {
    "resets": lambda stream_id: open_stream(stream_id) + frames.reset(stream_id, frames.CANCEL),
    "refused streams": open_stream,
    "malformed requests": lambda stream_id: open_stream(stream_id, []),
    "pings": lambda _: frame(frames.PING, 0, 0, bytes(8)),
    "settings": lambda _: frames.settings({}),
    "priorities": lambda _: frame(frames.PRIORITY, 0, 1, bytes(5)),
    "unknown frames": lambda _: frame(99, 0, 0),
    "empty data": lambda _: frame(frames.DATA, 0, 1),
    "tiny window updates": lambda _: frames.window_update(0, 1),
}


@pytest.mark.parametrize("name", FLOODS)
def test_frame_flood_closes_the_connection(name):
    pair = Pair()
    pair.server.receive(open_stream(1) + b"".join(map(FLOODS[name], range(3, 150, 2))))
    with pytest.raises(ProtocolError, match="too many") as caught:
        pair.server.receive(b"".join(map(FLOODS[name], range(151, 300, 2))))
    assert frames.ENHANCE_YOUR_CALM == caught.value.code


def test_window_changes_cost_more_with_many_streams():
    pair = Pair(limits=LIMITS._replace(streams=1_000))
    pair.server.receive(b"".join(map(open_stream, range(1, 2_000, 2))))
    changes = [frames.settings({frames.INITIAL_WINDOW_SIZE: size}) for size in range(6)]
    with pytest.raises(ProtocolError, match="too many window size changes"):
        pair.server.receive(b"".join(changes))


def test_proxy_may_reset_any_number_of_streams():
    pair = Pair(limits=LIMITS._replace(is_proxy=True))
    pair.server.receive(b"".join(map(FLOODS["resets"], range(1, 1_000, 2))))
    assert 500 == len(pair.streams)


def test_pings_after_data_and_later_cancellations_are_free():
    pair = Pair()
    download = pair.open()
    download.send(HEADERS, b"")
    for _ in range(200):
        download.send(b"", b"x")
        pair.client.ping(bytes(8))
        pair.exchange()
    for _ in range(200):
        pair.client.reset_stream(pair.open().id)
    assert 200 == len(pair.get_events(events.PingAckReceived))
    assert not pair.get_events(events.ConnectionTerminated)


PAYLOADS = st.binary(max_size=12) | st.binary(min_size=4, max_size=4)
FRAMES = st.builds(frame, st.integers(0, 10), st.integers(0, 63), st.integers(0, 5), PAYLOADS)


@seed(1)
@given(st.lists(FRAMES, max_size=8))
def test_random_frames_do_not_leak_streams(noise):
    pair, reset = Pair(), []
    stream = pair.open()
    stream.on_close = lambda: reset.append(stream)
    with contextlib.suppress(ProtocolError):
        pair.server.receive(b"".join(noise))
    pair.server.close()
    assert [stream] == reset
