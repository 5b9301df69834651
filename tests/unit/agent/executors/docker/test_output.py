"""Tests for decoding container output."""

import struct

import pytest

from swarmd import api
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_blocks import Origin
from workers.agent.executors.docker import output
from workers.agent.executors.errors import ExecutorError

STDOUT, STDERR = api.LogStream.LOG_STREAM_STDOUT, api.LogStream.LOG_STREAM_STDERR


def frame(stream_id: int, text: bytes) -> bytes:
    return struct.pack(">BxxxL", stream_id, len(text)) + text


def parse(stream, text: bytes) -> api.LogMessage:
    return log_blocks.pack([output.parse_entry(stream, text, Origin())])


@pytest.mark.parametrize("size", [1, 3, 7, 8, 9, 100])
def test_frames_are_reassembled_from_any_chunk_size(size: int) -> None:
    sent = frame(1, b"one\n") + frame(2, b"") + frame(2, b"two\n")
    decoder = output.FrameDecoder()
    decoded = [
        item
        for start in range(0, len(sent), size)
        for item in decoder.feed(sent[start : start + size])
    ]
    assert [(STDOUT, b"one\n"), (STDERR, b""), (STDERR, b"two\n")] == decoded


def test_tty_output_is_split_into_lines() -> None:
    lines = output.LineDecoder()
    assert [] == list(lines.feed(b"on"))
    assert [(STDOUT, b"one\n"), (STDOUT, b"two\n")] == list(lines.feed(b"e\ntwo\nth"))
    assert [(STDOUT, b"th")] == list(lines.flush()), "the unterminated line must be kept"


def test_system_error_frame_raises() -> None:
    frames = output.FrameDecoder().feed(
        frame(1, b"one\n") + frame(3, b"Error grabbing logs: EOF\n")
    )
    assert (STDOUT, b"one\n") == next(iter(frames))
    with pytest.raises(ExecutorError, match=r"^Error grabbing logs: EOF$"):
        list(frames)


def test_timestamp_with_a_utc_offset() -> None:
    message = parse(STDOUT, b"2026-01-02T04:04:05.5+01:00  line\n")
    assert ("2026-01-02T03:04:05.500Z", b"line\n") == (
        message.timestamp.ToJsonString(),
        message.data,
    )


def test_line_without_a_timestamp_is_unchanged() -> None:
    assert b"Error grabbing logs: EOF" == parse(STDOUT, b"Error grabbing logs: EOF").data


def test_timestamp_attributes_and_text_are_parsed() -> None:
    text = b"2026-01-02T03:04:05.000000678Z a=b%20c,d=%2C a line\n"
    message = parse(STDERR, text)
    assert b"a line\n" == message.data
    assert [("a", "b c"), ("d", ",")] == [(attr.key, attr.value) for attr in message.attrs]
    assert "2026-01-02T03:04:05.000000678Z" == message.timestamp.ToJsonString()


def test_leading_spaces_are_preserved() -> None:
    message = parse(STDOUT, b"2026-01-02T03:04:05Z   indented = x\n")
    assert (b" indented = x\n", 0) == (message.data, len(message.attrs))


@pytest.mark.parametrize(("tail", "expected"), [(0, "all"), (-1, "0"), (-11, "10"), (5, "all")])
def test_tail_parameter(tail: int, expected: str) -> None:
    assert expected == output.parameters(api.LogSubscriptionOptions(tail=tail))["tail"]


def test_options_map_to_query_parameters() -> None:
    options = api.LogSubscriptionOptions(streams=[STDERR], follow=True)
    options.since.seconds, options.since.nanos = 5, 7
    params = output.parameters(options)
    expected = {"follow": 1, "stdout": 0, "stderr": 1, "since": "5.000000007"}
    assert expected == {key: params[key] for key in expected}
