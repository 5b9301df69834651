"""What gRPC says in HTTP headers."""

from urllib.parse import unquote

import hpack
import pytest
from hypothesis import example, given, seed
from hypothesis import strategies as st

from swarmd.errors import Status, SwarmError
from swarmd.rpc import headers

CALL = [(b":method", b"POST"), (b":path", b"/a.B/C"), (b"content-type", b"application/grpc+proto")]


@pytest.mark.parametrize(("text", "seconds"), [(b"2H", 7200), (b"5S", 5), (b"4999871u", 4.999871)])
def test_a_timeout_is_read_in_its_unit(text, seconds):
    assert pytest.approx(seconds) == headers.parse([*CALL, (b"grpc-timeout", text)]).timeout_seconds


def test_metadata_is_text_or_bytes_and_nothing_that_could_not_be_passed_on():
    sent = [(b"a", b"b"), (b"c-bin", b"/w"), (b"c-bin", b"/w=="), (b"D", b"e"), (b"f", b"\xff")]
    expected = [("a", "b"), ("c-bin", b"\xff"), ("c-bin", b"\xff")]
    assert expected == headers.parse([*CALL, *sent]).metadata


def test_binary_metadata_is_split_at_commas():
    request = headers.parse([*CALL, (b"a-bin", b"YQ, YWI=")])
    assert [("a-bin", b"a"), ("a-bin", b"ab")] == request.metadata


@pytest.mark.parametrize(
    ("header", "words"),
    [
        ((b":method", b"GET"), "speaks gRPC"),
        ((b"content-type", b"text/html"), "speaks gRPC"),
        ((b"grpc-timeout", b"-1S"), "invalid grpc-timeout '-1S'"),
        ((b"a-bin", b"x"), "a-bin is not base64"),
        ((b"a", b"x" * 20_000), "over 16,384 bytes"),
    ],
)
def test_a_bad_request_is_refused_with_the_cause(header, words):
    with pytest.raises(SwarmError, match=words):
        headers.parse([*CALL, header])


def arrives(message):
    block = headers.trailers(Status.NOT_FOUND, message)
    assert len(block) < 8_000
    return unquote(dict(hpack.Decoder().decode(block))["grpc-message"])


@seed(1)
@given(st.text(max_size=300))
@example("x" * 127)
@example("x" * 255)
@example(" 100%20\r\n ")
def test_any_sentence_arrives_as_it_was(message):
    assert message == arrives(message)


def test_a_long_sentence_keeps_both_ends():
    shown = arrives(f"service {'ü' * 100_000} not found")
    assert shown.startswith("service ü")
    assert shown.endswith("ü not found")
