"""The .env beside a compose file: Compose reads it, Docker's stacks and these do not.

Many a file comes with one. Whoever deploys it is told where the variables are that it misses.
"""

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Protocol

from swarmd.ctl.compose import env_file
from swarmd.ctl.compose.errors import ComposeError

_MISSED: Final = re.compile(r"(\w+) (?:is not|has to be) set", re.ASCII)


class Directory(Protocol):
    """Of the compose files."""

    def path(self, text: str) -> Path:
        """Where the file of that name is."""

    def read(self, path: Path, /) -> bytes:
        """A file's contents; raises OSError."""


def dotenv_hint(around: Directory, names: Iterable[str]) -> str:
    """Which of these variables the file has, and how to set them; nothing if there are none."""
    path = around.path(".env")
    try:
        there = env_file.parse(str(path), around.read(path), {})
    except (OSError, ComposeError):
        return ""
    found = ", ".join(name for name in names if name in there)
    how = f"`set -a; . {shlex.quote(str(path))}; set +a` sets it"
    return f".env has {found}, and is not read for stacks: {how}" if found else ""


@contextmanager
def add_dotenv_hint(around: Directory) -> Iterator[None]:
    """Errors about a variable that is missing say so, too."""
    try:
        yield
    except ComposeError as error:
        more = dotenv_hint(around, _MISSED.findall(error.reason))
        if not more:
            raise
        reason = f"{error.reason}; {more}"
        raise ComposeError(reason, error.key_path, file=error.file, line=error.line) from error
