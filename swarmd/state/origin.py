"""Recognize a copy of a state directory whose original is on the same host.

The agent stamps the directory with its path and a random value. In a copy, that path names another
directory with the same stamp. A directory that was moved has no such original.
"""

import contextlib
import os
from pathlib import Path

from swarmd.state.state_dir import StateDir, replace_file


def find_original(state_dir: StateDir) -> Path | None:
    """Return the directory from which this one was copied, unless it has been stamped since."""
    with contextlib.suppress(OSError, ValueError):
        content, path = _read(state_dir)
        if not path.samefile(state_dir.root) and StateDir(path).origin.read_bytes() == content:
            return path
    return None


def stamp(state_dir: StateDir) -> None:
    """Mark the directory as an original, if the disk allows it."""
    root = state_dir.root.resolve()
    with contextlib.suppress(OSError):
        if not state_dir.origin.exists() or _read(state_dir)[1] != root:
            replace_file(state_dir.origin, os.fsencode(f"{os.urandom(8).hex()} {root}"))


def _read(state_dir: StateDir) -> tuple[bytes, Path]:
    content = state_dir.origin.read_bytes()
    return content, Path(os.fsdecode(content.partition(b" ")[2]))
