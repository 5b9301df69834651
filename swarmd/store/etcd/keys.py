"""The layout of the store's keys and values in etcd."""

from typing import Final

LEADER: Final = b"leader"
STORE: Final = b"store/"
VERSION: Final = STORE + b"version"
DATA_KEYS: Final = STORE + b"data-keys"
REENCRYPTED: Final = STORE + b"resealed"
MEMBER_KEYS: Final = b"held/"
OBJECTS: Final = STORE + b"objects/"
_VERSION_BYTES: Final = 8


def object_key(kind: str, object_id: str) -> bytes:
    return OBJECTS + f"{kind}/{object_id}".encode()


def parse_object_key(key: bytes) -> tuple[str, str]:
    """Return the kind and ID in an object's key."""
    kind, _, object_id = key.removeprefix(OBJECTS).decode().partition("/")
    return kind, object_id


def prefix_end(prefix: bytes) -> bytes:
    """Return the etcd range end that selects all keys with the prefix."""
    return prefix[:-1] + bytes([prefix[-1] + 1])


def member_key(member: int) -> bytes:
    return MEMBER_KEYS + b"%x" % member


def pack_value(version: int, data: bytes) -> bytes:
    """Prefix encrypted data with its plaintext version, which is needed to authenticate it."""
    return version.to_bytes(_VERSION_BYTES, "big") + data


def unpack_value(value: bytes) -> tuple[int, bytes]:
    return int.from_bytes(value[:_VERSION_BYTES], "big"), value[_VERSION_BYTES:]
