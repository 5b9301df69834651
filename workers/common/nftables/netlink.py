"""Encoding and decoding of netfilter netlink messages."""

import socket
import struct
from collections.abc import Iterator
from typing import Final

NETFILTER: Final = 12  # NETLINK_NETFILTER, which the socket module does not define
NESTED: Final = 0x8000
REQUEST, ACKNOWLEDGE, DUMP = 0x1, 0x4, 0x300
ERROR, DONE = 2, 3
_TYPE_MASK: Final = 0x3FFF
_HEADER: Final = struct.Struct("=IHHII")
_IPV4: Final = struct.pack("=BBH", socket.AF_INET, 0, 0)
FAMILY_LENGTH: Final = len(_IPV4)


def pack_message(kind: int, flags: int, attributes: bytes) -> bytes:
    """Encode a request for the IPv4 family."""
    body = _IPV4 + attributes
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body


def parse_messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and payload of each message."""
    start = 0
    while start + _HEADER.size <= len(data):
        length, kind, *_ = _HEADER.unpack_from(data, start)
        if not _HEADER.size <= length <= len(data) - start:
            return  # malformed or truncated, as in the kernel's NLMSG_OK
        yield kind, data[start + _HEADER.size : start + length]
        start += _align(length)


def pack_attribute(kind: int, value: bytes) -> bytes:
    length = 4 + len(value)
    return struct.pack("=HH", length, kind) + value + b"\0" * (_align(length) - length)


def parse_attributes(data: bytes) -> dict[int, bytes]:
    attributes, start = {}, 0
    while start + 4 <= len(data):
        length, kind = struct.unpack_from("=HH", data, start)
        if not 4 <= length <= len(data) - start:  # noqa: PLR2004
            break
        attributes[kind & _TYPE_MASK] = data[start + 4 : start + length]
        start += _align(length)
    return attributes


def _align(length: int) -> int:
    return (length + 3) & ~3
