"""Encryption and parsing of Docker Engine's gossip messages.

The first byte is the message type:

    10  encrypted    length, version 1, nonce, AES-GCM ciphertext and tag
                     (the type and length are authenticated too)
    9   compressed   a map that holds an LZW-compressed message
    6   member list  a map with the member count, one map per member, and the network state
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from struct import Struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from swarmd import api
from swarmd.rules.networking import addresses
from workers.manager.features.gossip.lzw import decompress
from workers.manager.features.gossip.msgpack import Reader

HEADER: Final = Struct(">BI")
MAX_BYTES: Final = 10 << 20  # Docker Engine's limit
NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_ENCRYPTED, _COMPRESSED, _MEMBERS = 10, 9, 6
_VERSION: Final = 1
_LZW, _ALIVE = 0, 0
_SUBSYSTEM: Final = "networking:gossip"

EMPTY_MEMBER_LIST: Final = bytes([_MEMBERS]) + b"\x83\xa5Nodes\x00\xacUserStateLen\x00\xa4Join\xc2"
"""A list without members, which is sent to request an engine's full list."""


@dataclass(frozen=True, slots=True)
class Members:
    """A raw member list, with the names and addresses of its live members."""

    message: bytes
    names: frozenset[bytes]
    hosts: frozenset[str]


def keyring(keys: Iterable[api.EncryptionKey]) -> list[bytes]:
    """Return the gossip keys, starting with the primary key, which is the second oldest."""
    gossip_keys = sorted(
        (key for key in keys if key.subsystem == _SUBSYSTEM), key=lambda key: key.lamport_time
    )
    return [key.key for key in [*gossip_keys[1:2], *gossip_keys[:1], *gossip_keys[2:]]]


def encrypt(message: bytes, key: bytes, nonce: bytes) -> bytes:
    header = HEADER.pack(_ENCRYPTED, 1 + NONCE_BYTES + len(message) + _TAG_BYTES)
    return header + bytes([_VERSION]) + nonce + AESGCM(key).encrypt(nonce, message, header)


def body_length(header: bytes) -> int:
    """Return the body length. Raises ValueError if the header is invalid or it is too large."""
    kind, length = HEADER.unpack(header)
    if kind != _ENCRYPTED:
        raise ValueError(f"message is not encrypted: type {kind}")
    if length > MAX_BYTES:
        raise ValueError(f"message of {length} bytes is too large")
    return int(length)


def decrypt(header: bytes, body: bytes, keys: Sequence[bytes]) -> bytes:
    """Decrypt a message. Raises ValueError if none of the keys matches."""
    nonce, ciphertext = body[1 : 1 + NONCE_BYTES], body[1 + NONCE_BYTES :]
    if body[:1] != bytes([_VERSION]) or len(ciphertext) < _TAG_BYTES:
        raise ValueError("message is encrypted in an unsupported format")
    for key in keys:
        try:
            return AESGCM(key).decrypt(nonce, ciphertext, header)
        except InvalidTag:
            continue
    raise ValueError("message is encrypted with an unknown key")


def parse_members(message: bytes) -> Members:
    """Parse a member list. Raises ValueError for any other message."""
    if message[:1] == bytes([_COMPRESSED]):
        packed = Reader(message, 1).map()
        buffer = packed.get(b"Buf")
        if packed.get(b"Algo") != _LZW or not isinstance(buffer, bytes):
            raise ValueError("unsupported compression format")
        message = decompress(buffer, MAX_BYTES)
    if message[:1] != bytes([_MEMBERS]):
        raise ValueError(f"expected a member list, got {message[:1].hex() or 'nothing'}")
    reader = Reader(message, 1)
    count = reader.map().get(b"Nodes")
    if not isinstance(count, int):
        raise ValueError("member list has no count")  # noqa: TRY004
    alive = [
        member for member in (reader.map() for _ in range(count)) if member.get(b"State") == _ALIVE
    ]
    names = (member.get(b"Name") for member in alive)
    hosts = (member.get(b"Addr") for member in alive)
    return Members(
        message,
        frozenset(name for name in names if isinstance(name, bytes)),
        frozenset(_parse_host(host) for host in hosts if isinstance(host, bytes)),
    )


def _parse_host(packed: bytes) -> str:
    """Format a packed IP address, or return "" if it is invalid."""
    try:
        return str(addresses.parse(str(ip_address(packed))))
    except ValueError:
        return ""
