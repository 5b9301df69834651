"""What gRPC says in HTTP headers: method, deadline and metadata one way, a status back (pure)."""

import binascii
import re
from typing import Final, NamedTuple
from urllib.parse import quote

from swarmd.errors import InvalidArgumentError, ResourceExhaustedError, Status
from swarmd.rpc.http2.frames import header_block
from swarmd.rpc.http2.stream import Headers

# Well below a connection's own limit: a follower adds to the metadata of a call that it passes on,
# and one caller must not be able to end the connection that all of them share.
MAX_METADATA_BYTES: Final = 16 << 10
_BYTES_A_HEADER: Final = 32  # as HPACK counts
_LONGEST_MESSAGE: Final = 7_000  # grpcio's clients may drop trailers of more than 8 KiB
_UNQUOTED: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_MAX_NAME_BYTES: Final = 256  # a longer method or encoding is unknown anyway
_TIMEOUT_DIGITS: Final = 8
_OF_THE_PROTOCOL: Final = frozenset(
    {b":method", b":scheme", b":path", b":authority", b"te", b"content-type", b"user-agent"}
    | {b"grpc-timeout", b"grpc-encoding", b"grpc-accept-encoding"}
)
_KEY: Final = re.compile(rb"[0-9a-z_.-]+")
_TEXT: Final = re.compile(rb"[ -~]*")
_NO_TABLE: Final = b"\x20"  # HPACK's "table size 0", which satisfies any limit of the client's
_CONTENT_TYPE: Final = re.compile(rb"application/grpc($|[+;])")


def _response(status: int, *extra: tuple[str, str]) -> bytes:
    fields = [(":status", str(status)), ("content-type", "application/grpc"), *extra]
    return _NO_TABLE + header_block(fields)


RESPONSE: Final = _response(200)
OK: Final = header_block([("grpc-status", "0")])
ACCEPT_ENCODING: Final = header_block([("grpc-accept-encoding", "identity,deflate,gzip")])


class NotGrpcError(InvalidArgumentError):
    """A plain HTTP request. It needs an HTTP error status, as its client ignores grpc-status."""

    def __init__(self, http_status: int) -> None:
        super().__init__("this port speaks gRPC: a call is a POST of application/grpc")
        self.response = _response(http_status, ("allow", "POST"))


class Request(NamedTuple):
    """The headers of a call. Metadata is text, but bytes under a key that ends in -bin."""

    method: str
    timeout_seconds: float | None
    encoding: bytes
    metadata: list[tuple[str, str | bytes]]
    metadata_bytes: int


def parse(headers: Headers) -> Request:
    """Raises SwarmError for a request that is no gRPC call, or has too much metadata."""
    known, others = {}, []
    for key, value in headers:
        if key in _OF_THE_PROTOCOL:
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
        None if timeout is None else _seconds(timeout),
        known.get(b"grpc-encoding", b"identity")[:_MAX_NAME_BYTES],
        *_metadata(others),
    )


def trailers(status: Status, message: str) -> bytes:
    """The end of a call that failed. A long message loses its middle: advice stands last."""
    shown, kept = message, min(len(message), _LONGEST_MESSAGE) // 2
    while len(quoted := quote(shown, _UNQUOTED, errors="replace")) > _LONGEST_MESSAGE:
        kept //= 2
        shown = f"{message[:kept]}…{message[-kept:]}"
    quoted = re.sub("^ | $", "%20", quoted)  # HTTP/2 allows no space at either end of a value
    return header_block([("grpc-status", str(status.value)), ("grpc-message", quoted)])


def _seconds(timeout: bytes) -> float:
    number, unit = timeout[:-1], timeout[-1:]
    if not number.isdigit() or len(number) > _TIMEOUT_DIGITS or unit not in _SECONDS:
        shown = timeout[: 2 * _TIMEOUT_DIGITS].decode(errors="replace")
        raise InvalidArgumentError(f"invalid grpc-timeout {shown!r}")
    return int(number) * _SECONDS[unit]


def _metadata(headers: Headers) -> tuple[list[tuple[str, str | bytes]], int]:
    """Headers that are valid in HTTP and not in gRPC are left out, as gRPC allows."""
    found: list[tuple[str, str | bytes]] = []
    size = 0
    for key, value in headers:
        is_binary = key.endswith(b"-bin")
        count = value.count(b",") + 1 if is_binary else 1  # proxies join values with commas
        size += count * (len(key) + _BYTES_A_HEADER) + len(value)
        if size > MAX_METADATA_BYTES:
            raise ResourceExhaustedError(f"the metadata is over {MAX_METADATA_BYTES:,} bytes")
        if _KEY.fullmatch(key) and _TEXT.fullmatch(value):
            name = key.decode()
            if is_binary:
                found += [(name, _binary(name, part)) for part in value.split(b",")]
            else:
                found.append((name, value.decode()))
    return found, size


def _binary(name: str, value: bytes) -> bytes:
    try:
        return binascii.a2b_base64(value + b"==")  # senders may leave the padding out
    except binascii.Error as error:
        raise InvalidArgumentError(
            f"the metadata {name[:_MAX_NAME_BYTES]} is not base64"
        ) from error
