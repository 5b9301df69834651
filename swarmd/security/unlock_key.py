"""The unlock key, which encrypts a manager's key file: SWMKEY-1-<32 bytes, unpadded base64>.

A process caches the unlock key in memory, because it must encrypt the new node key after each
certificate renewal. The cache is indexed by key file, which identifies the node.
"""

from pathlib import Path
from random import Random
from typing import Final

from swarmd.security.key_format import KEY_BYTES, KeyFormat

_FORMAT: Final = KeyFormat("SWMKEY-1-", "unlock key")
encode = _FORMAT.encode
parse = _FORMAT.parse
_keys_by_file: dict[Path, bytes] = {}


def generate(rng: Random) -> bytes:
    return rng.randbytes(KEY_BYTES)


def cache(file: Path, key: bytes) -> None:
    """Cache the unlock key for a key file. An empty key clears the entry."""
    _keys_by_file[file] = key


def get_cached(file: Path) -> bytes:
    """Return the cached unlock key, or empty bytes if there is none."""
    return _keys_by_file.get(file, b"")
