"""Fuzz target: the HTTP/2 server raises only ProtocolError and reads the same requests as h2."""

import contextlib

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error
from hyperframe.frame import Frame

from swarmd.errors import SwarmError
from swarmd.rpc import headers
from swarmd.rpc.http2 import frames
from swarmd.rpc.http2.connection import Connection, Limits

_PREFACE = frames.PREFACE + frames.settings({})
_REQUEST = [
    *{":method": "POST", ":scheme": "https", ":path": "/a", ":authority": "b"}.items(),
    *{"content-type": "application/grpc", "grpc-timeout": "5S", "a-bin": "YQ,YWI"}.items(),
]


def _conversation() -> bytes:
    client = H2Connection()
    client.initiate_connection()
    client.send_headers(1, _REQUEST, priority_weight=3)
    client.send_headers(3, [*_REQUEST, ("content-length", "3")])
    client.send_data(1, b"first", pad_length=2)
    client.ping(bytes(8))
    client.update_settings({frames.INITIAL_WINDOW_SIZE: 10})
    client.increment_flow_control_window(7, 1)
    client.send_data(3, b"abc", end_stream=True)
    client.send_headers(1, [("trailer", "x")], end_stream=True)
    client.send_headers(5, _REQUEST)
    client.reset_stream(5)
    return client.data_to_send().removeprefix(frames.PREFACE)


_BLOCK = frames.header_block(_REQUEST)
SEEDS = [
    _conversation(),
    frames.frame(frames.HEADERS, 0, 1, _BLOCK[:20])
    + frames.frame(frames.CONTINUATION, frames.END_HEADERS, 1, _BLOCK[20:]),
]


def parse(data: bytes, chunk_size: int) -> dict | None:
    """Return the headers, body size and end flag of each open request; None after an error."""
    accepted, output = {}, bytearray()
    server = Connection(output.extend, accepted.__setitem__, Limits(100, 10**6, 0))
    requests = None
    with contextlib.suppress(frames.ProtocolError):
        server.receive(_PREFACE)
        for start in range(0, len(data), chunk_size):
            server.receive(data[start : start + chunk_size])
        requests = {
            stream.id: [fields, stream.unread_bytes, stream.request_ended]
            for stream, fields in accepted.items()
            if not stream.closed
        }
    for stream, fields in accepted.items():
        with contextlib.suppress(SwarmError):
            headers.parse(fields)
        stream.send(headers.RESPONSE, bytes(30), headers.OK)
    server.close()
    assert all(stream.closed for stream in accepted)
    _check_frames(memoryview(output))
    return requests


def parse_with_h2(data: bytes) -> dict | None:
    server = H2Connection(H2Configuration(client_side=False, normalize_inbound_headers=False))
    server.initiate_connection()
    try:
        received = server.receive_data(_PREFACE + data)
    except H2Error:
        return None
    requests = {}
    for event in received:
        if isinstance(event, events.RequestReceived):
            requests[event.stream_id] = [event.headers, 0, False]
        elif isinstance(event, events.DataReceived):
            requests[event.stream_id][1] += len(event.data)
        elif isinstance(event, events.StreamEnded):
            requests[event.stream_id][2] = True
        elif isinstance(event, events.StreamReset):
            requests.pop(event.stream_id, None)
    return requests


def _check_frames(output: memoryview) -> None:
    while output:
        frame, size = Frame.parse_frame_header(output[:9])
        assert size <= frames.MAX_PAYLOAD_BYTES
        frame.parse_body(output[9 : 9 + size])
        output = output[9 + size :]


def check(data: bytes) -> None:
    requests = parse(data, 1 << 20)
    assert requests == parse(data, 7)
    # The RFC lets a server choose between stream and connection errors, so those are not compared.
    if requests and (expected := parse_with_h2(data)) is not None:
        assert requests == {stream_id: expected.get(stream_id) for stream_id in requests}
