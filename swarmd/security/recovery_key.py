"""The recovery key, which opens one backup: SWMBKP-1-<32 bytes, base 64 without padding>."""

import os
from typing import Final

from swarmd.security.key_format import KEY_BYTES, KeyFormat

_PRINTED: Final = KeyFormat("SWMBKP-1-", "recovery key")
encode = _PRINTED.encode
parse = _PRINTED.parse


def generate() -> bytes:
    """A new key, from the system's randomness: to guess it would be to have the cluster."""
    return os.urandom(KEY_BYTES)
