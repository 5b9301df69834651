"""Delete directory trees whose contents another user may control.

A directory that another user can change is emptied by a child process with a time limit, which has
the permissions of the directory's owner. If anything is left, such as the files of
`exec --user root`, the child makes each remaining directory private to root before it lists it.

The child runs this file as a script. An older supervisord may start it after an upgrade, so its
arguments must stay compatible.
"""

import contextlib
import errno
import os
import signal
import stat
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

_TIME_LIMIT_SECONDS: Final = 60.0
_OPEN_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_PRIVATE_MODE: Final = 0o700
_OTHERS_WRITE: Final = 0o022

_List = Callable[[int], list[str]]
"""Returns the names that are left to delete in an open directory."""


class _Level(NamedTuple):
    """A directory on the way from the top of the tree to the current position."""

    name: str
    identity: os.stat_result
    remaining: list[str]


def remove_tree(path: Path, *, of_task: bool = False) -> bool:
    """Delete as much of a file or tree as possible, and return whether it is gone.

    Links are not followed, and mounts are not entered. With `of_task`, a child does the work even
    if the tree belongs to this user.
    """
    try:
        parent = os.open(path.parent, os.O_PATH | os.O_DIRECTORY)
        try:
            remove_entry(parent, path.name, of_task=of_task)
        finally:
            os.close(parent)
    except OSError:
        return not os.path.lexists(path)
    return True


def remove_entry(parent: int, name: str, *, of_task: bool) -> None:
    """Like `remove_tree`, for a name in an open directory. Raise OSError if it is not gone."""
    try:
        _remove(parent, name)
    except FileNotFoundError:
        return
    except OSError:
        directory = _open(parent, name)
        try:
            _empty(directory, _empty_in_child if of_task else _list_if_private)
        finally:
            os.close(directory)
        os.rmdir(name, dir_fd=parent)


def _empty(top: int, list_names: _List) -> None:
    """Empty a directory without recursion, and with a constant number of descriptors."""
    current = os.dup(top)
    try:
        levels = [_Level("", os.fstat(current), list_names(current))]
        while levels[-1].remaining or len(levels) > 1:
            if levels[-1].remaining:
                entered = _enter(current, levels[-1].remaining.pop(), list_names)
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


def _enter(parent: int, name: str, list_names: _List) -> tuple[int, _Level] | None:
    """Open and list a subdirectory that is not empty. Delete any other entry and return None."""
    try:
        _remove(parent, name)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST):  # A mount point gives EBUSY.
            with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
                directory = _open(parent, name)
                undo.callback(os.close, directory)
                level = _Level(name, os.fstat(directory), list_names(directory))
                undo.pop_all()
                return directory, level
    return None


def _remove(parent: int, name: str) -> None:
    try:
        os.unlink(name, dir_fd=parent)
    except IsADirectoryError:
        os.rmdir(name, dir_fd=parent)


def _open(parent: int, name: str) -> int:
    if os.geteuid():
        mode = os.lstat(name, dir_fd=parent).st_mode
        if stat.S_ISDIR(mode) and ~mode & _PRIVATE_MODE:
            os.chmod(name, _PRIVATE_MODE, dir_fd=parent)
    return os.open(name, _OPEN_FLAGS, dir_fd=parent)


def _is_shared_with_root(directory: int) -> bool:
    info = os.fstat(directory)
    return os.geteuid() == 0 and bool(info.st_uid or info.st_mode & _OTHERS_WRITE)


def _list_if_private(directory: int) -> list[str]:
    if _is_shared_with_root(directory):
        return _empty_in_child(directory)
    return os.listdir(directory)


def _take_and_list(directory: int) -> list[str]:
    if _is_shared_with_root(directory):
        os.fchown(directory, 0, -1)
        os.fchmod(directory, _PRIVATE_MODE)
    return os.listdir(directory)


def _empty_in_child(directory: int) -> list[str]:
    # The child enforces the limit itself. supervisord may reap it, which frees its PID.
    subprocess.run(  # noqa: S603 - a fixed program
        [sys.executable, "-I", "-S", __file__, str(directory), str(_TIME_LIMIT_SECONDS)],
        pass_fds=[directory],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd="/",
        start_new_session=True,
        check=False,
    )
    return []


def _main(directory: int, seconds: float) -> None:
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.setitimer(signal.ITIMER_REAL, seconds)
    info = os.fstat(directory)
    if os.geteuid() == 0 and info.st_uid:
        # The real user remains root, so the owner can neither signal nor trace this process.
        with contextlib.suppress(OSError):
            os.setgroups([])
            os.setegid(info.st_gid)
            os.seteuid(info.st_uid)
            os.fchmod(directory, _PRIVATE_MODE)
            _empty(directory, os.listdir)
        os.seteuid(0)
    _empty(directory, _take_and_list)


if __name__ == "__main__":
    _main(int(sys.argv[1]), float(sys.argv[2]))
