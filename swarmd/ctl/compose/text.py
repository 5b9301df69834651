"""Decode Compose files and environment files."""

from typing import Final

from swarmd.common import text
from swarmd.ctl.compose.errors import ComposeError

MAX_FILE_BYTES: Final = 4 << 20


def decode(name: str, data: bytes) -> str:
    """Decode as UTF-8 or according to a byte order mark. Raise ComposeError for an invalid line."""
    try:
        return text.decode(data)
    except text.NotTextError as error:
        reason = "is not UTF-8 text: save it as UTF-8"
        raise ComposeError(reason, file=name, line=error.line) from error
