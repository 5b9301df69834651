"""Detect malformed requests (RFC 9113, sections 8.1 to 8.3)."""

import re
from typing import Final

from swarmd.rpc.http2.stream import Headers

_REQUIRED: Final = frozenset({b":method", b":scheme", b":path"})
_PSEUDO: Final = _REQUIRED | {b":authority"}
_CONNECTION_SPECIFIC: Final = frozenset(
    {b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"}
)
# Almost every call has these, so they skip the name checks.
_COMMON: Final = frozenset(
    {b"content-type", b"user-agent", b"grpc-timeout", b"grpc-accept-encoding"}
)
_NAME: Final = re.compile(rb"[!-9;-@\[-~]+")  # visible ASCII except the colon and upper case
_FORBIDDEN_IN_VALUE: Final = re.compile(rb"[\0\r\n]")
_LENGTH: Final = re.compile(rb"[0-9]{1,19}")


class MalformedError(Exception):
    """The request is malformed. Its stream is reset; the connection stays open."""


def check_request(headers: Headers) -> int | None:
    """Validate request headers and return the content length, if there is one."""
    pseudo: set[bytes] = set()
    for name, value in headers:
        if name not in _PSEUDO:
            break
        if name in pseudo or (not value and name in _REQUIRED):
            raise MalformedError
        pseudo.add(name)
    if not pseudo >= _REQUIRED:
        raise MalformedError
    _check_values(headers)
    return _check_regular_fields(headers[len(pseudo) :])


def check_trailers(headers: Headers, *, ends_stream: bool) -> None:
    if not ends_stream:
        raise MalformedError
    _check_values(headers)
    _check_regular_fields(headers)


def _check_values(headers: Headers) -> None:
    """Surrounding spaces are tolerated, because gRPC clients send them in metadata."""
    if _FORBIDDEN_IN_VALUE.search(b"".join([value for _, value in headers])):
        raise MalformedError


def _check_regular_fields(headers: Headers) -> int | None:
    length = None
    for name, value in headers:
        if name in _COMMON:
            continue
        if name == b"te":
            if value.lower() != b"trailers":
                raise MalformedError
        elif name == b"content-length":
            if not _LENGTH.fullmatch(value) or length not in (None, int(value)):
                raise MalformedError
            length = int(value)
        elif name in _CONNECTION_SPECIFIC or not _NAME.fullmatch(name):
            raise MalformedError
    return length
