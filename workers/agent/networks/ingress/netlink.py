"""Messages of the kernel's netfilter, to bytes and back (pure)."""

import socket
import struct
from collections.abc import Iterator
from typing import Final

NETFILTER: Final = 12  # NETLINK_NETFILTER; Python has no name for it
NESTED: Final = 0x8000
REQUEST, ACKNOWLEDGE, DUMP = 0x1, 0x4, 0x300
ERROR, DONE = 2, 3
_TYPE: Final = 0x3FFF
_HEADER: Final = struct.Struct("=IHHII")
_IPV4: Final = struct.pack("=BBH", socket.AF_INET, 0, 0)
FAMILY_LENGTH: Final = len(_IPV4)


def pack_message(kind: int, flags: int, attributes: bytes) -> bytes:
    """A request about IPv4."""
    body = _IPV4 + attributes
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body


def parse_messages(data: bytes) -> Iterator[tuple[int, bytes]]:
    """The kind and the payload of each."""
    start = 0
    while start + _HEADER.size <= len(data):
        length, kind, *_ = _HEADER.unpack_from(data, start)
        if not _HEADER.size <= length <= len(data) - start:
            return  # malformed or truncated, as in the kernel's NLMSG_OK
        yield kind, data[start + _HEADER.size : start + length]
        start += _aligned(length)


def pack_attribute(kind: int, value: bytes) -> bytes:
    length = 4 + len(value)
    return struct.pack("=HH", length, kind) + value + b"\0" * (_aligned(length) - length)


def parse_attributes(data: bytes) -> dict[int, bytes]:
    found, start = {}, 0
    while start + 4 <= len(data):
        length, kind = struct.unpack_from("=HH", data, start)
        if not 4 <= length <= len(data) - start:  # noqa: PLR2004
            break
        found[kind & _TYPE] = data[start + 4 : start + length]
        start += _aligned(length)
    return found


def _aligned(length: int) -> int:
    return (length + 3) & ~3
