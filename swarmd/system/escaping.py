"""Escape paths and values for gRPC and supervisord."""

import functools
import os
import re
from pathlib import Path
from typing import Final
from urllib.parse import quote

from swarmd.common.text import is_unicode

_EMPTY_EXPANSION: Final = "%(here).0s"
"""An expression that supervisord expands to an empty string."""

_BEFORE_COMMENT: Final = re.compile(r"(?<=\s)(?=[#;])")
"""Matches between whitespace, including no-break spaces, and a comment character."""


def grpc_target(socket: Path | str) -> str:
    """Return the gRPC target URI of a Unix socket.

    gRPC treats even an escaped comma as an address separator. A directory that contains one is
    therefore referenced through a descriptor that stays open. The file name must not contain one.
    """
    path = Path(socket)
    if "," in str(path.parent):
        path = Path(f"/proc/self/fd/{_open_directory(path.parent)}", path.name)
    return "unix:" + quote(os.fsencode(path))


@functools.cache
def _open_directory(path: Path) -> int:
    return os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)


def supervisor_value(text: str) -> str:
    """Escape a value for supervisord.conf.

    A percent sign starts an expansion, and # or ; after whitespace starts a comment. Raise
    ValueError for control characters and invalid UTF-8, which cannot be escaped.
    """
    if not is_unicode(text):
        raise ValueError(f"{text!a} is not UTF-8 text")
    if any(ord(char) < ord(" ") for char in text):
        raise ValueError(f"{text!r} contains a line break or another control character")
    return _BEFORE_COMMENT.sub(_EMPTY_EXPANSION, text.replace("%", "%%"))


def from_supervisor_value(value: str) -> str:
    """Reverse `supervisor_value`."""
    return value.replace(_EMPTY_EXPANSION, "").replace("%%", "%")
