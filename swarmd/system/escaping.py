"""Paths and values as the programs that read them want them spelt."""

import functools
import os
import re
from pathlib import Path
from typing import Final
from urllib.parse import quote

_NOTHING: Final = "%(here).0s"
"""What supervisord expands to no letter at all, wherever it expands anything."""

_BEFORE_COMMENT: Final = re.compile(r"(?<=\s)(?=[#;])")
"""Where a # or ; follows any kind of space: pasted names may have no-break ones."""


def grpc_target(socket: Path | str) -> str:
    """The target of a unix socket, for channels and servers: gRPC reads it as a URI.

    To gRPC a comma parts two addresses, however it is spelt. So a directory that has one is named
    by a descriptor, which stays open; the socket's own name cannot have one.
    """
    path = Path(socket)
    if "," in str(path.parent):
        path = Path(f"/proc/self/fd/{_open_directory(path.parent)}", path.name)
    return "unix:" + quote(os.fsencode(path))


@functools.cache
def _open_directory(path: Path) -> int:
    return os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)


def supervisor_value(text: str) -> str:
    """The text as a value in a supervisord.conf, which reads it back as it was.

    A percent sign begins an expansion there, and a space with # or ; behind it a comment. Raises
    ValueError for what no spelling carries: line ends, and quotes around the whole.
    """
    if any(ord(letter) < ord(" ") for letter in text):
        raise ValueError(f"{text!r} has a line end or another control character")
    return _BEFORE_COMMENT.sub(_NOTHING, text.replace("%", "%%"))


def from_supervisor_value(value: str) -> str:
    """What `supervisor_value` was given."""
    return value.replace(_NOTHING, "").replace("%%", "%")
