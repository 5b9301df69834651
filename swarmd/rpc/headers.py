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
MOST_METADATA_BYTES: Final = 16 << 10
_BYTES_A_HEADER: Final = 32  # as HPACK counts
_LONGEST_MESSAGE: Final = 7_000  # grpcio's clients may drop trailers of more than 8 KiB
_UNQUOTED: Final = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_TIMEOUT_DIGITS: Final = 8
_OF_THE_PROTOCOL: Final = frozenset(
    {b":method", b":scheme", b":path", b":authority", b"te", b"content-type", b"user-agent"}
    | {b"grpc-timeout", b"grpc-encoding", b"grpc-accept-encoding"}
)
_KEY: Final = re.compile(rb"[0-9a-z_.-]+")
_TEXT: Final = re.compile(rb"[ -~]*")
_NO_TABLE: Final = b"\x20"  # HPACK's "table size 0", which satisfies any limit of the client's

RESPONSE: Final = _NO_TABLE + header_block(
    [(":status", "200"), ("content-type", "application/grpc")]
)
OK: Final = header_block([("grpc-status", "0")])


class Request(NamedTuple):
    """The headers of a call. Metadata is text, but bytes under a key that ends in -bin."""

    method: str
    timeout_seconds: float | None
    encoding: bytes
    metadata: list[tuple[str, str | bytes]]


def parse(headers: Headers) -> Request:
    """Raises SwarmError for a request that is no gRPC call, or has too much metadata."""
    known, others = {}, []
    for key, value in headers:
        if key in _OF_THE_PROTOCOL:
            known[key] = value
        else:
            others.append((key, value))
    content_type = known.get(b"content-type", b"")
    if known.get(b":method") != b"POST" or not content_type.startswith(b"application/grpc"):
        raise InvalidArgumentError("this port speaks gRPC: a call is a POST of application/grpc")
    timeout = known.get(b"grpc-timeout")
    return Request(
        known.get(b":path", b"").decode(errors="replace"),
        None if timeout is None else _seconds(timeout),
        known.get(b"grpc-encoding", b"identity"),
        _metadata(others),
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
        raise InvalidArgumentError(f"invalid grpc-timeout {timeout.decode(errors='replace')!r}")
    return int(number) * _SECONDS[unit]


def _metadata(headers: Headers) -> list[tuple[str, str | bytes]]:
    """Headers that are valid in HTTP and not in gRPC are left out, as gRPC allows."""
    found: list[tuple[str, str | bytes]] = []
    size = 0
    for key, value in headers:
        size += len(key) + len(value) + _BYTES_A_HEADER
        if size > MOST_METADATA_BYTES:
            raise ResourceExhaustedError(f"the metadata is over {MOST_METADATA_BYTES:,} bytes")
        if _KEY.fullmatch(key) and _TEXT.fullmatch(value):
            name = key.decode()
            found.append((name, _binary(name, value) if name.endswith("-bin") else value.decode()))
    return found


def _binary(name: str, value: bytes) -> bytes:
    try:
        return binascii.a2b_base64(value + b"==")  # senders may leave the padding out
    except binascii.Error as error:
        raise InvalidArgumentError(f"the metadata {name} is not base64") from error
