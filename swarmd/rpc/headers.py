"""Parse gRPC request headers, and encode response headers and trailers."""

import binascii
import re
from typing import Final, NamedTuple
from urllib.parse import quote

from swarmd.errors import InvalidArgumentError, ResourceExhaustedError, Status
from swarmd.rpc.http2.frames import header_block
from swarmd.rpc.http2.stream import Headers

# This is well below the connection's limit. A follower adds metadata to the calls it forwards, and
# one caller must not be able to break the connection that they all share.
MAX_METADATA_BYTES: Final = 16 << 10
_HEADER_OVERHEAD: Final = 32  # bytes per header, as defined by HPACK
_MAX_MESSAGE_BYTES: Final = 7_000  # grpcio's clients may drop trailers of more than 8 KiB
_UNQUOTED: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
_TIMEOUT_UNITS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_MAX_NAME_BYTES: Final = 256  # a longer method or encoding is unknown anyway
_TIMEOUT_DIGITS: Final = 8
_RESERVED_HEADERS: Final = frozenset(
    {b":method", b":scheme", b":path", b":authority", b"te", b"content-type", b"user-agent"}
    | {b"grpc-timeout", b"grpc-encoding", b"grpc-accept-encoding"}
)
_KEY: Final = re.compile(rb"[0-9a-z_.-]+")
_TEXT: Final = re.compile(rb"[ -~]*")
_NO_TABLE: Final = b"\x20"  # sets the HPACK table size to 0, which satisfies any client limit
_CONTENT_TYPE: Final = re.compile(rb"application/grpc($|[+;])")


def _encode_response(status: int, *extra: tuple[str, str]) -> bytes:
    fields = [(":status", str(status)), ("content-type", "application/grpc"), *extra]
    return _NO_TABLE + header_block(fields)


RESPONSE: Final = _encode_response(200)
OK: Final = header_block([("grpc-status", "0")])
ACCEPT_ENCODING: Final = header_block([("grpc-accept-encoding", "identity,deflate,gzip")])


class NotGrpcError(InvalidArgumentError):
    """A plain HTTP request. It needs an HTTP error status, as its client ignores grpc-status."""

    def __init__(self, http_status: int) -> None:
        super().__init__("this port serves gRPC: expected a POST of application/grpc")
        self.response = _encode_response(http_status, ("allow", "POST"))


class Request(NamedTuple):
    """Parsed request headers. Metadata values are bytes if the key ends in -bin, otherwise text."""

    method: str
    timeout_seconds: float | None
    encoding: bytes
    metadata: list[tuple[str, str | bytes]]
    metadata_bytes: int


def parse(headers: Headers) -> Request:
    """Parse request headers. Raises SwarmError if they are invalid or too large."""
    known, others = {}, []
    for key, value in headers:
        if key in _RESERVED_HEADERS:
            known[key] = value
        else:
            others.append((key, value))
    if not _CONTENT_TYPE.match(known.get(b"content-type", b"")):
        raise NotGrpcError(415)
    if known.get(b":method") != b"POST":
        raise NotGrpcError(405)
    timeout = known.get(b"grpc-timeout")
    return Request(
        known.get(b":path", b"")[:_MAX_NAME_BYTES].decode(errors="replace"),
        None if timeout is None else _parse_timeout(timeout),
        known.get(b"grpc-encoding", b"identity")[:_MAX_NAME_BYTES],
        *_parse_metadata(others),
    )


def trailers(status: Status, message: str) -> bytes:
    """Encode the trailers of a failed call.

    A long message is shortened in the middle, because the end usually explains the fix.
    """
    text, keep = message, min(len(message), _MAX_MESSAGE_BYTES) // 2
    while len(quoted := quote(text, _UNQUOTED, errors="replace")) > _MAX_MESSAGE_BYTES:
        keep //= 2
        text = f"{message[:keep]}…{message[-keep:]}"
    quoted = re.sub("^ | $", "%20", quoted)  # HTTP/2 allows no space at either end of a value
    return header_block([("grpc-status", str(status.value)), ("grpc-message", quoted)])


def _parse_timeout(timeout: bytes) -> float:
    number, unit = timeout[:-1], timeout[-1:]
    if not number.isdigit() or len(number) > _TIMEOUT_DIGITS or unit not in _TIMEOUT_UNITS:
        text = timeout[: 2 * _TIMEOUT_DIGITS].decode(errors="replace")
        raise InvalidArgumentError(f"invalid grpc-timeout {text!r}")
    return int(number) * _TIMEOUT_UNITS[unit]


def _parse_metadata(headers: Headers) -> tuple[list[tuple[str, str | bytes]], int]:
    """Return the metadata and its size, ignoring headers that are valid in HTTP but not gRPC."""
    metadata: list[tuple[str, str | bytes]] = []
    size = 0
    for key, value in headers:
        is_binary = key.endswith(b"-bin")
        count = value.count(b",") + 1 if is_binary else 1  # proxies join values with commas
        size += count * (len(key) + _HEADER_OVERHEAD) + len(value)
        if size > MAX_METADATA_BYTES:
            raise ResourceExhaustedError(f"the metadata is over {MAX_METADATA_BYTES:,} bytes")
        if _KEY.fullmatch(key) and _TEXT.fullmatch(value):
            name = key.decode()
            if is_binary:
                metadata += [(name, _decode_binary(name, part)) for part in value.split(b",")]
            else:
                metadata.append((name, value.decode()))
    return metadata, size


def _decode_binary(name: str, value: bytes) -> bytes:
    try:
        return binascii.a2b_base64(value + b"==")  # senders may leave the padding out
    except binascii.Error as error:
        raise InvalidArgumentError(
            f"the metadata {name[:_MAX_NAME_BYTES]} is not base64"
        ) from error
