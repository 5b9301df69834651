"""Hints about variables that are defined only in a .env file.

Docker Compose loads .env automatically, but stack deployments do not. Many projects include such a
file, so messages about unset variables explain how to load it.
"""

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Protocol

from swarmd.ctl.compose.errors import ComposeError
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import env_files

_UNSET_VARIABLE: Final = re.compile(r"(\w+) (?:is not|must be) set", re.ASCII)


class Directory(Protocol):
    """The directory that contains the Compose files."""

    def path(self, text: str) -> Path:
        """Resolve a path against the directory."""

    def read(self, path: Path, /) -> bytes:
        """Read a file, or raise OSError."""


def dotenv_hint(context: Directory, names: Iterable[str]) -> str:
    """Return a hint if .env defines any of the variables, or an empty string otherwise."""
    path = context.path(".env")
    try:
        variables = env_files.parse_dotenv(context.read(path), str(path))
    except (OSError, InvalidArgumentError):
        return ""
    defined = ", ".join(name for name in names if name in variables)
    advice = f"load it with `--env-file {shlex.quote(str(path))}`"
    return f".env defines {defined}, but is not read for this stack: {advice}" if defined else ""


@contextmanager
def add_dotenv_hint(context: Directory) -> Iterator[None]:
    """Append the .env hint to any ComposeError about an unset variable."""
    try:
        yield
    except ComposeError as error:
        hint = dotenv_hint(context, _UNSET_VARIABLE.findall(error.reason))
        if not hint:
            raise
        reason = f"{error.reason}; {hint}"
        raise ComposeError(reason, error.key_path, file=error.file, line=error.line) from error
