"""A key of 32 bytes as people keep it: a prefix, then base 64 without padding."""

import base64
import binascii
from dataclasses import dataclass
from typing import Final

from swarmd.errors import InvalidArgumentError
from swarmd.text import bare

KEY_BYTES: Final = 32


@dataclass(frozen=True, slots=True)
class KeyFormat:
    """The printed form of one kind of key; `name` is what error messages call it."""

    prefix: str
    name: str

    def encode(self, key: bytes) -> str:
        """The key as people keep it."""
        return self.prefix + base64.b64encode(key).decode().rstrip("=")

    def parse(self, text: str) -> bytes:
        """The key in this text; raises InvalidArgumentError, without repeating the text."""
        text = bare(text)
        encoded = text.removeprefix(self.prefix)
        try:
            key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
        except (binascii.Error, ValueError):
            key = b""
        if not text.startswith(self.prefix) or len(key) != KEY_BYTES:
            raise InvalidArgumentError(f"invalid {self.name}: it has the form {self.prefix}…")
        return key
