"""Tests for gRPC headers and trailers."""

from urllib.parse import unquote

import hpack
import pytest
from hypothesis import example, given, seed
from hypothesis import strategies as st

from swarmd.errors import Status, SwarmError
from swarmd.rpc import headers

CALL = [(b":method", b"POST"), (b":path", b"/a.B/C"), (b"content-type", b"application/grpc+proto")]


@pytest.mark.parametrize(("text", "seconds"), [(b"2H", 7200), (b"5S", 5), (b"4999871u", 4.999871)])
def test_timeout_units(text, seconds):
    assert pytest.approx(seconds) == headers.parse([*CALL, (b"grpc-timeout", text)]).timeout_seconds


def test_metadata_is_decoded_and_invalid_entries_are_dropped():
    sent = [(b"a", b"b"), (b"c-bin", b"/w"), (b"c-bin", b"/w=="), (b"D", b"e"), (b"f", b"\xff")]
    expected = [("a", "b"), ("c-bin", b"\xff"), ("c-bin", b"\xff")]
    assert expected == headers.parse([*CALL, *sent]).metadata


def test_binary_metadata_is_split_at_commas():
    request = headers.parse([*CALL, (b"a-bin", b"YQ, YWI=")])
    assert [("a-bin", b"a"), ("a-bin", b"ab")] == request.metadata


@pytest.mark.parametrize(
    ("header", "message"),
    [
        ((b":method", b"GET"), "serves gRPC"),
        ((b"content-type", b"text/html"), "serves gRPC"),
        ((b"grpc-timeout", b"-1S"), "invalid grpc-timeout '-1S'"),
        ((b"a-bin", b"x"), "a-bin is not base64"),
        ((b"a", b"x" * 20_000), "over 16,384 bytes"),
    ],
)
def test_invalid_request_is_rejected_with_reason(header, message):
    with pytest.raises(SwarmError, match=message):
        headers.parse([*CALL, header])


def round_trip(message):
    block = headers.trailers(Status.NOT_FOUND, message)
    assert len(block) < 8_000
    return unquote(dict(hpack.Decoder().decode(block))["grpc-message"])


@seed(1)
@given(st.text(max_size=300))
@example("x" * 127)
@example("x" * 255)
@example(" 100%20\r\n ")
def test_status_message_round_trip(message):
    assert message == round_trip(message)


def test_long_message_keeps_both_ends():
    message = round_trip(f"service {'ü' * 100_000} not found")
    assert message.startswith("service ü")
    assert message.endswith("ü not found")
