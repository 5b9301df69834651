"""HTTP/2 constants and frame encoding."""

import struct
from collections.abc import Iterable, Mapping
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER: Final = struct.Struct(">IBI")
"""The frame header: length and type packed into one integer, flags, and stream ID."""
SETTING: Final = struct.Struct(">HI")
MAX_PAYLOAD_BYTES: Final = 1 << 14  # the size that every peer must accept
DEFAULT_WINDOW: Final = (1 << 16) - 1
MAX_UINT31: Final = (1 << 31) - 1  # the largest window size and stream ID

# These are used for every frame, and looking up an enum member is ten times slower.
DATA, HEADERS, PRIORITY, RST_STREAM, SETTINGS = range(5)
PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(5, 10)
# Flags.
ACK = END_STREAM = 0x01
END_HEADERS, PADDED, HAS_PRIORITY = 0x04, 0x08, 0x20
# Settings.
HEADER_TABLE_SIZE, ENABLE_PUSH, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE = range(1, 5)
MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE = 5, 6
# Error codes.
NO_ERROR, PROTOCOL_ERROR, FLOW_CONTROL_ERROR, STREAM_CLOSED, FRAME_SIZE_ERROR = 0, 1, 3, 5, 6
REFUSED_STREAM, CANCEL, COMPRESSION_ERROR, ENHANCE_YOUR_CALM = 7, 8, 9, 11

_PRIORITY_BYTES: Final = 5
_SEVEN_BITS: Final = 0x7F


class ProtocolError(Exception):
    """The peer violated the protocol or a limit. The connection is closed with `code`."""

    def __init__(self, reason: str, code: int = PROTOCOL_ERROR) -> None:
        super().__init__(reason)
        self.code = code


def frame(kind: int, flags: int, stream_id: int, payload: bytes | memoryview = b"") -> bytes:
    return HEADER.pack(len(payload) << 8 | kind, flags, stream_id) + payload


def data(stream_id: int, body: bytes | memoryview) -> list[bytes]:
    """Split a body into DATA frames."""
    starts = range(0, len(body), MAX_PAYLOAD_BYTES)
    return [frame(DATA, 0, stream_id, body[start : start + MAX_PAYLOAD_BYTES]) for start in starts]


def settings(values: Mapping[int, int]) -> bytes:
    return frame(SETTINGS, 0, 0, b"".join(SETTING.pack(*pair) for pair in values.items()))


def window_update(stream_id: int, size: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream_id, size.to_bytes(4))


def reset(stream_id: int, code: int) -> bytes:
    return frame(RST_STREAM, 0, stream_id, code.to_bytes(4))


def strip_padding(flags: int, payload: bytes) -> bytes:
    """Remove padding and priority fields from a DATA or HEADERS payload, or raise ProtocolError."""
    start, end = _PRIORITY_BYTES if flags & HAS_PRIORITY else 0, len(payload)
    if flags & PADDED:
        start, end = start + 1, end - int.from_bytes(payload[:1])
    if start > end:
        raise ProtocolError("a frame is shorter than its padding")
    return payload[start:end]


def header_block(headers: Iterable[tuple[str, str]]) -> bytes:
    """Encode ASCII headers as HPACK literals, which any connection can reuse without a table."""
    return b"".join(
        b"\0" + _encode_literal(name) + _encode_literal(value) for name, value in headers
    )


def _encode_literal(text: str) -> bytes:
    """Encode a string with its length as a 7-bit prefix integer (RFC 7541, section 5.1)."""
    length, rest = [min(len(text), _SEVEN_BITS)], len(text) - _SEVEN_BITS
    while rest > _SEVEN_BITS:
        length.append(0x80 | rest & _SEVEN_BITS)
        rest >>= 7
    if rest >= 0:
        length.append(rest)
    return bytes(length) + text.encode("ascii")
