"""Encoding and decoding of netfilter netlink messages."""

import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

NETFILTER: Final = 12  # NETLINK_NETFILTER, which the socket module does not define
NESTED: Final = 0x8000
REQUEST, ACKNOWLEDGE, DUMP = 0x1, 0x4, 0x300
ERROR, DONE = 2, 3
_TYPE_MASK: Final = 0x3FFF
_HEADER: Final = struct.Struct("=IHHII")
_IPV4: Final = struct.pack("=BBH", socket.AF_INET, 0, 0)
FAMILY_LENGTH: Final = len(_IPV4)
NFTABLES: Final = 10  # the subsystem, which is the high byte of a message type
_BATCH_BEGIN, _BATCH_END = 16, 17
_CREATE: Final = 0x400
Attributes = Mapping[int, "int | str | bytes | Attributes"]


def pack_message(kind: int, flags: int, attributes: bytes, family: bytes = _IPV4) -> bytes:
    """Encode a request."""
    body = family + attributes
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body


def pack_batch(commands: Iterable[tuple[int, Attributes]]) -> bytes:
    """Encode an nftables transaction that creates objects. Only an error gets a response."""
    subsystem = struct.pack("!2xH", NFTABLES)
    begin, end = (
        pack_message(kind, REQUEST, b"", subsystem) for kind in (_BATCH_BEGIN, _BATCH_END)
    )
    messages = (
        pack_message(NFTABLES << 8 | kind, REQUEST | _CREATE, pack_attributes(attributes))
        for kind, attributes in commands
    )
    return begin + b"".join(messages) + end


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


def pack_attributes(attributes: Attributes) -> bytes:
    """Encode values by attribute type. Integers have 32 bits."""
    data = b""
    for kind, value in attributes.items():
        match value:
            case int():
                data += pack_attribute(kind, struct.pack("!i", value))
            case str():
                data += pack_attribute(kind, value.encode() + b"\0")
            case bytes():
                data += pack_attribute(kind, value)
            case _:
                data += pack_attribute(kind | NESTED, pack_attributes(value))
    return data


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
