"""What engines tell each other of their members: how it is encrypted, and who is in it (pure).

sealed      10, length; 1, nonce, AES-GCM text with its tag; the first two are signed too
in it       6, a map that counts the members, one map for each, and their networks
            9, a map with the same in LZW
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from struct import Struct
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from swarmd import api
from swarmd.api import addresses
from workers.manager.gossip.lzw import decompress
from workers.manager.gossip.msgpack import Reader

HEADER: Final = Struct(">BI")
MAX_BYTES: Final = 10 << 20  # as engines have it
NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_SEALED, _COMPRESSED, _MEMBERS = 10, 9, 6
_VERSION: Final = 1
_LZW, _ALIVE = 0, 0
_SUBSYSTEM: Final = "networking:gossip"

EMPTY_MEMBER_LIST: Final = bytes([_MEMBERS]) + b"\x83\xa5Nodes\x00\xacUserStateLen\x00\xa4Join\xc2"
"""The list of someone who knows nobody; the answer to it is a whole one."""


@dataclass(frozen=True, slots=True)
class Members:
    """A list of members: as it was told, and the names and addresses of those that live."""

    message: bytes
    names: frozenset[bytes]
    hosts: frozenset[str]


def keyring(keys: Iterable[api.EncryptionKey]) -> list[bytes]:
    """The gossip's, the one in use first: that is the second oldest."""
    own = sorted(
        (one for one in keys if one.subsystem == _SUBSYSTEM), key=lambda one: one.lamport_time
    )
    return [one.key for one in [*own[1:2], *own[:1], *own[2:]]]


def encrypt(message: bytes, key: bytes, nonce: bytes) -> bytes:
    head = HEADER.pack(_SEALED, 1 + NONCE_BYTES + len(message) + _TAG_BYTES)
    return head + bytes([_VERSION]) + nonce + AESGCM(key).encrypt(nonce, message, head)


def body_length(head: bytes) -> int:
    """How many bytes follow that head; raises ValueError where it is none, or they are too many."""
    kind, following = HEADER.unpack(head)
    if kind != _SEALED:
        raise ValueError(f"not encrypted: its first byte is {kind}")
    if following > MAX_BYTES:
        raise ValueError(f"{following} bytes are too many")
    return int(following)


def decrypt(head: bytes, sealed: bytes, keys: Sequence[bytes]) -> bytes:
    """The message; raises ValueError where none of the keys fits."""
    nonce, text = sealed[1 : 1 + NONCE_BYTES], sealed[1 + NONCE_BYTES :]
    if sealed[:1] != bytes([_VERSION]) or len(text) < _TAG_BYTES:
        raise ValueError("encrypted in a way that is not known")
    for key in keys:
        try:
            return AESGCM(key).decrypt(nonce, text, head)
        except InvalidTag:
            continue
    raise ValueError("encrypted with another key")


def parse_members(message: bytes) -> Members:
    """Who is in it; raises ValueError for another message."""
    if message[:1] == bytes([_COMPRESSED]):
        packed = Reader(message, 1).map()
        buffer = packed.get(b"Buf")
        if packed.get(b"Algo") != _LZW or not isinstance(buffer, bytes):
            raise ValueError("compressed in a way that is not known")
        message = decompress(buffer, MAX_BYTES)
    if message[:1] != bytes([_MEMBERS]):
        raise ValueError(f"no list of members, but {message[:1].hex() or 'nothing'}")
    reader = Reader(message, 1)
    count = reader.map().get(b"Nodes")
    if not isinstance(count, int):
        raise ValueError("a list that does not say how long it is")  # noqa: TRY004
    living = [one for one in (reader.map() for _ in range(count)) if one.get(b"State") == _ALIVE]
    names = (one.get(b"Name") for one in living)
    hosts = (one.get(b"Addr") for one in living)
    return Members(
        message,
        frozenset(one for one in names if isinstance(one, bytes)),
        frozenset(_host(one) for one in hosts if isinstance(one, bytes)),
    )


def _host(packed: bytes) -> str:
    """Empty for what is no address."""
    try:
        return str(addresses.parse(str(ip_address(packed))))
    except ValueError:
        return ""
