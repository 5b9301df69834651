"""The unlock key, which seals a manager's key file: SWMKEY-1-<32 bytes, base 64 without padding>.

A process keeps in memory the key with which a file was unlocked, since code that replaces the
node's certificate has to seal its key again. It is kept for the file, as there is one node a file.
"""

from pathlib import Path
from random import Random
from typing import Final

from swarmd.security.key_format import KEY_BYTES, KeyFormat

_PRINTED: Final = KeyFormat("SWMKEY-1-", "unlock key")
encode = _PRINTED.encode
parse = _PRINTED.parse
_known: dict[Path, bytes] = {}


def generate(random: Random) -> bytes:
    return random.randbytes(KEY_BYTES)


def cache(file: Path, key: bytes) -> None:
    """This key opens and seals that file; an empty one means that none is known."""
    _known[file] = key


def get_cached(file: Path) -> bytes:
    """Empty where none is known."""
    return _known.get(file, b"")
