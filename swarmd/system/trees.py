"""Delete directory trees whose contents another user may control.

`shutil.rmtree` is recursive in Python 3.11, so a tree of a thousand levels makes it raise
RecursionError. This implementation uses a loop and holds at most three descriptors.
"""

import contextlib
import os
import stat
from pathlib import Path
from typing import Final, NamedTuple

_OPEN_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_WRITABLE_MODE: Final = 0o700


class _Level(NamedTuple):
    """A directory on the way from the top of the tree to the current position."""

    name: str
    identity: os.stat_result
    remaining: list[str]


def remove_tree(path: Path) -> None:
    """Delete as much of a file or tree as possible, without following links or crossing mounts."""
    with contextlib.suppress(OSError):
        parent = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
        try:
            remove_entry(parent, path.name)
        finally:
            os.close(parent)


def remove_entry(parent: int, name: str) -> None:
    """Like `remove_tree`, for a name in an open directory. May raise OSError."""
    current = os.dup(parent)
    try:
        levels = [_Level("", os.fstat(current), [name])]
        while levels[-1].remaining or len(levels) > 1:
            if levels[-1].remaining:
                device = levels[-1].identity.st_dev if len(levels) > 1 else None
                entered = _enter(current, levels[-1].remaining.pop(), device)
                if entered is not None:
                    os.close(current)
                    current, level = entered
                    levels.append(level)
                continue
            emptied, child = levels.pop(), current
            current = os.open("..", os.O_PATH | os.O_DIRECTORY, dir_fd=child)
            os.close(child)
            if not os.path.samestat(os.fstat(current), levels[-1].identity):
                return  # The directory was moved, so its parent may be outside the tree.
            with contextlib.suppress(OSError):
                os.rmdir(emptied.name, dir_fd=current)
    finally:
        os.close(current)


def _enter(parent: int, name: str, device: int | None) -> tuple[int, _Level] | None:
    """Open and list a subdirectory. Delete any other kind of entry and return None."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
        info = os.stat(name, dir_fd=parent, follow_symlinks=False)
        if not stat.S_ISDIR(info.st_mode):
            os.unlink(name, dir_fd=parent)
        elif device in (None, info.st_dev):
            if os.geteuid() and ~info.st_mode & _WRITABLE_MODE:
                os.chmod(name, _WRITABLE_MODE, dir_fd=parent)
            directory = os.open(name, _OPEN_FLAGS, dir_fd=parent)
            undo.callback(os.close, directory)
            level = _Level(name, os.fstat(directory), os.listdir(directory))  # noqa: PTH208
            undo.pop_all()
            return directory, level
    return None
