"""Our HTTP/2 against h2, an independent client that raises at any breach of the protocol."""

import asyncio
import contextlib
from collections import defaultdict
from random import Random

import pytest
from h2 import events
from h2.connection import H2Connection
from hypothesis import given, seed
from hypothesis import strategies as st

from swarmd.rpc.http2 import connection, frames
from swarmd.rpc.http2.connection import Connection
from swarmd.rpc.http2.frames import ProtocolError, frame

REQUEST = [(":method", "POST"), (":scheme", "https"), (":path", "/a"), (":authority", "b")]
HEADERS = frames.header_block([(":status", "200")])
TRAILERS = frames.header_block([("grpc-status", "0")])
WINDOW = 1 << 16


class Pair:
    """A client and our server, joined in memory."""

    def __init__(self, random=None):
        self.random = random or Random(0)
        self.streams, self.headers, self.written = {}, {}, []
        self.events, self.bodies = [], defaultdict(bytes)
        self.server = Connection(self.written.append, self.accept, most_streams=4, window=WINDOW)
        self.client = H2Connection()
        self.client.initiate_connection()
        self.exchange()

    def accept(self, stream, headers):
        self.streams[stream.id], self.headers[stream.id] = stream, dict(headers)

    def open(self, *headers, **options):
        number = self.client.get_next_available_stream_id()
        self.client.send_headers(number, [*REQUEST, *headers], **options)
        self.exchange()
        return self.streams[number]

    def exchange(self, *, reading=True):
        """Until both are silent; the client's bytes arrive in pieces of any size."""
        while (data := self.client.data_to_send()) or self.written:
            while data:
                size = self.random.choice((1, 7, 500, 40_000))
                self.server.receive(data[:size])
                data = data[size:]
            for event in self.client.receive_data(self.sent()):
                self.events.append(event)
                if isinstance(event, events.DataReceived):
                    self.bodies[event.stream_id] += event.data
                    self.client.increment_flow_control_window(len(event.data))
                    if reading and not self.client.streams[event.stream_id].closed:
                        self.client.increment_flow_control_window(len(event.data), event.stream_id)

    def sent(self):
        data = b"".join(self.written)
        self.written.clear()
        return data

    def seen(self, kind):
        return [event for event in self.events if isinstance(event, kind)]


async def echo(stream):
    stream.send(HEADERS, await stream.read(1 << 30), TRAILERS)
    await stream.drain()


@pytest.mark.parametrize("number", range(20))
async def test_bodies_of_any_size_come_back_whole_however_they_are_cut_and_padded(number):
    random = Random(number)
    pair = Pair(random)
    pair.client.update_settings({frames.INITIAL_WINDOW_SIZE: random.choice((900, WINDOW, 1 << 20))})
    opened = [pair.open(priority_weight=random.choice((None, 5))) for _ in range(4)]
    bodies = {
        one.id: random.randbytes(random.choice((1, 1 << 14, WINDOW, 200_000))) for one in opened
    }
    echoes = asyncio.gather(*map(echo, opened))
    left = dict(bodies)
    async with asyncio.timeout(60):
        while not echoes.done():
            for key in [key for key, body in left.items() if body]:
                size = random.randrange(1, 16_000)
                if pair.client.local_flow_control_window(key) >= frames.LONGEST:
                    part, left[key] = left[key][:size], left[key][size:]
                    pair.client.send_data(key, part, not left[key], random.choice((None, 0, 255)))
            await asyncio.sleep(0)
            pair.exchange()
    assert bodies == pair.bodies
    assert 4 == len(pair.seen(events.TrailersReceived))


def test_headers_may_take_several_frames():
    pair = Pair()
    assert b"~" * 20_000 == pair.headers[pair.open(("long", "~" * 20_000)).id][b"long"]


def test_a_stream_that_is_not_read_holds_up_no_other_and_goes_on_with_a_larger_window():
    pair = Pair()
    stuck, other = pair.open(end_stream=True), pair.open(end_stream=True)
    stuck.send(HEADERS, bytes(100_000), TRAILERS)
    other.send(HEADERS, b"beat", TRAILERS)
    pair.exchange(reading=False)
    assert (frames.FIRST_WINDOW, b"beat") == (len(pair.bodies[stuck.id]), pair.bodies[other.id])
    pair.client.update_settings({frames.INITIAL_WINDOW_SIZE: 1 << 20})
    pair.exchange(reading=False)
    assert 100_000 == len(pair.bodies[stuck.id])


def test_responses_wait_while_the_socket_is_full():
    pair = Pair()
    stream = pair.open(end_stream=True)
    pair.server.pause()
    stream.send(HEADERS, b"late", TRAILERS)
    assert b"" == pair.sent()
    pair.server.resume()
    pair.exchange()
    assert b"late" == pair.bodies[stream.id]


def test_an_early_response_tells_the_client_to_stop_sending():
    pair = Pair()
    pair.open().send(HEADERS, b"", TRAILERS)
    pair.exchange()
    assert [frames.NO_ERROR] == [one.error_code for one in pair.seen(events.StreamReset)]


async def test_a_reset_cancels_the_reader_and_frees_the_place():
    pair = Pair()
    for _ in range(10):
        stream = pair.open()
        reader = asyncio.create_task(stream.read(1))
        await asyncio.sleep(0)
        pair.client.reset_stream(stream.id)
        pair.exchange()
        await asyncio.wait([reader])
        assert reader.cancelled()


def opening(number):
    return frame(frames.HEADERS, frames.END_HEADERS, number, frames.header_block(REQUEST))


def test_one_stream_too_many_is_refused():
    pair = Pair()
    pair.server.receive(b"".join(map(opening, (1, 3, 5, 7, 9))))
    assert frames.reset(9, frames.REFUSED_STREAM) == pair.sent()


def test_no_stream_is_taken_after_goaway():
    pair = Pair()
    pair.server.go_away()
    pair.server.receive(opening(1))
    assert pair.sent().endswith(frames.reset(1, frames.REFUSED_STREAM))


def test_a_stream_that_overruns_its_window_is_reset():
    pair = Pair()
    pair.server.receive(opening(1) + b"".join(frames.data(1, bytes(WINDOW + 1))))
    assert frames.reset(1, frames.FLOW_CONTROL_ERROR) == pair.sent()


UNFINISHED = frame(frames.HEADERS, 0, 1)
BREACHES = {
    "a frame too long": (frame(frames.DATA, 0, 1, bytes(20_000))[:9], frames.FRAME_SIZE_ERROR),
    "a short ping": (frame(frames.PING, 0, 0, b"x"), frames.FRAME_SIZE_ERROR),
    "half a setting": (frame(frames.SETTINGS, 0, 0, b"abc"), frames.FRAME_SIZE_ERROR),
    "data before headers": (frame(frames.DATA, 0, 1), frames.PROTOCOL_ERROR),
    "an even stream": (opening(2), frames.PROTOCOL_ERROR),
    "a push": (frame(frames.PUSH_PROMISE, 0, 1), frames.PROTOCOL_ERROR),
    "only padding": (frame(frames.HEADERS, frames.PADDED, 1, b"\x09"), frames.PROTOCOL_ERROR),
    "interrupted headers": (UNFINISHED + opening(3), frames.PROTOCOL_ERROR),
    "a huge window": (frames.window_update(0, frames.LARGEST), frames.FLOW_CONTROL_ERROR),
    "endless headers": (
        UNFINISHED + frame(frames.CONTINUATION, 0, 1, bytes(frames.LONGEST)) * 5,
        frames.ENHANCE_YOUR_CALM,
    ),
    "headers that inflate": (
        frame(frames.HEADERS, frames.END_HEADERS, 1, b"\x82" * 10_000),
        frames.COMPRESSION_ERROR,
    ),
}


@pytest.mark.parametrize("name", BREACHES)
def test_a_breach_ends_the_connection_with_its_code(name):
    data, code = BREACHES[name]
    pair = Pair()
    with pytest.raises(ProtocolError):
        pair.server.receive(data)
    pair.exchange()
    assert [code] == [one.error_code for one in pair.seen(events.ConnectionTerminated)]


def test_a_client_that_pings_and_never_reads_is_dropped(monkeypatch):
    monkeypatch.setattr(connection, "MOST_UNREAD", 10)
    pair, pings = Pair(), frame(frames.PING, 0, 0, bytes(8)) * 11
    pair.server.receive(pings)
    pair.server.pause()
    with pytest.raises(ProtocolError, match="does not read"):
        pair.server.receive(pings)


PAYLOADS = st.binary(max_size=12) | st.binary(min_size=4, max_size=4)
FRAMES = st.builds(frame, st.integers(0, 10), st.integers(0, 63), st.integers(0, 5), PAYLOADS)


@seed(1)
@given(st.lists(FRAMES, max_size=8))
def test_any_frames_are_served_or_refused_and_leave_no_stream_behind(noise):
    pair, reset = Pair(), []
    stream = pair.open()
    stream.on_reset = lambda: reset.append(stream)
    with contextlib.suppress(ProtocolError):
        pair.server.receive(b"".join(noise))
    pair.server.close()
    assert [stream] == reset
