"""Recognize a supervisord.conf. Unlike the rest of the package, this works on any client."""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmd.ctl.compose import other_formats
from swarmd.ctl.importers import sources
from swarmd.ctl.settings import Settings
from swarmd.errors import InvalidArgumentError, SwarmError

_SECTION: Final = re.compile(r"\[[\w-]+(:.+)?\]")


def _has_sections(data: bytes) -> bool:
    """Return whether a file begins with a [section], which no Compose file does."""
    try:
        lines = map(str.strip, sources.decode("", data, inline_comments=True).text.split("\n"))
    except SwarmError:
        return False
    return bool(_SECTION.match(next((line for line in lines if line[:1] not in ";#"), "")))


def find_file(settings: Settings, files: Sequence[str]) -> Path | None:
    """Return the absolute path of the file if it is a supervisord.conf."""
    if len(files) != 1 or not os.path.isfile(files[0]):  # noqa: PTH113 - a pipe is read only once
        return None
    with contextlib.suppress(OSError), Path(files[0]).open("rb") as file:
        data = file.read(sources.MAX_FILE_BYTES)
        if _has_sections(data) and not other_formats.is_unit(data):
            require_local(settings)
            return Path(os.path.abspath(files[0]))  # noqa: PTH100 - a link such as `current` is kept
    return None


def require_local(settings: Settings) -> None:
    if settings.hosts:
        raise InvalidArgumentError("a supervisord.conf belongs to its server: run this there")
