"""Errors that identify a position in a Compose file."""

import re
from collections.abc import Sequence
from typing import Final

from swarmd.common import masking
from swarmd.errors import InvalidArgumentError

KeyPath = tuple[str | int, ...]
"""The keys and list indexes from the root of a file to a value."""
_MAX_EXCERPT_LENGTH: Final = 60
_VARIABLE: Final = re.compile(r"\b([A-Z_][A-Z0-9_]*)=(?!=).+", re.DOTALL)


class ComposeError(InvalidArgumentError):
    """An error of the form `compose.yml:7: services.web.ports[0]: reason`.

    The file and line are usually added later, by a caller that has the source document.
    """

    def __init__(
        self, reason: str, key_path: KeyPath = (), *, file: str = "", line: int = 0
    ) -> None:
        source = f"{file}:{line}" if file and line else file
        super().__init__(
            ": ".join(part for part in (source, format_path(key_path), reason) if part)
        )
        self.reason = reason
        self.key_path = key_path
        self.file = file
        self.line = line


def format_path(key_path: Sequence[str | int]) -> str:
    """Format a key path, as in `services.web.ports[0]`."""
    text = "".join(f"[{key}]" if isinstance(key, int) else f".{excerpt(key)}" for key in key_path)
    return text.removeprefix(".")


def excerpt(text: str) -> str:
    """Escape and truncate text from a file for use in a one-line message."""
    text = _VARIABLE.sub(rf"\1={masking.MASK}", masking.hide_credentials(text))
    line = text if text.isprintable() else ascii(text)[1:-1]
    return line if len(line) <= _MAX_EXCERPT_LENGTH else line[: _MAX_EXCERPT_LENGTH - 1] + "…"
