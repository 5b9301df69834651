"""The recovery key, which decrypts one backup: SWMBKP-1-<32 bytes, unpadded base64>."""

import os
from typing import Final

from swarmd.security.key_format import KEY_BYTES, KeyFormat

_FORMAT: Final = KeyFormat("SWMBKP-1-", "recovery key")
encode = _FORMAT.encode
parse = _FORMAT.parse


def generate() -> bytes:
    """Generate a key from the system's secure random source, as it protects the whole cluster."""
    return os.urandom(KEY_BYTES)
