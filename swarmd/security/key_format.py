"""The text format of 32-byte keys: a prefix followed by unpadded base64."""

import base64
import binascii
from dataclasses import dataclass
from typing import Final

from swarmd.common.text import bare
from swarmd.errors import InvalidArgumentError

KEY_BYTES: Final = 32


@dataclass(frozen=True, slots=True)
class KeyFormat:
    """The text format of one kind of key. `name` is used in error messages."""

    prefix: str
    name: str

    def encode(self, key: bytes) -> str:
        """Format a key for display."""
        return self.prefix + base64.b64encode(key).decode().rstrip("=")

    def parse(self, text: str) -> bytes:
        """Parse a key. Raises InvalidArgumentError, whose message never includes the input."""
        text = bare(text)
        encoded = text.removeprefix(self.prefix)
        try:
            key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
        except (binascii.Error, ValueError):
            key = b""
        if not text.startswith(self.prefix) or len(key) != KEY_BYTES:
            raise InvalidArgumentError(f"invalid {self.name}: expected the form {self.prefix}…")
        return key
