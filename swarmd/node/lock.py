"""One node to a state directory: a lock that the parent takes and its workers inherit.

After a crash of the parent, the workers that it left behind still hold the lock, for the second
that they need to leave. So a next parent waits, and never runs workers beside them.

A directory that is removed, moved away or mounted over takes the lock along: the next swarmd
finds another one, or none, and what this node still acknowledges is kept nowhere.
"""

import asyncio
import contextlib
import fcntl
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from swarmd import logs
from swarmd.clock import Clock
from swarmd.errors import CannotBootError, SwarmError
from swarmd.supervision.exits import has_exited

log = logs.get_logger(__name__)
OWNER_SECONDS: Final = 3.0  # for a parent that is just leaving
ORPHAN_SECONDS: Final = 6.0  # longer than a worker's stop path may take without its parent
_POLL_SECONDS: Final = 0.05
_LOOK_SECONDS: Final = 1.0
_SAY_SECONDS: Final = 0.3  # a mere check of the lock holds it for a moment


class StateDirInUseError(CannotBootError):
    """Another swarmd owns the directory."""


class OrphansError(SwarmError):
    """Workers of a swarmd that is gone do not leave; a later try may find them gone."""


class StateDirLostError(CannotBootError):
    """The directory has moved; a new start at its old place would make another node."""

    def __init__(self, directory: Path) -> None:
        super().__init__(
            f"{directory} is no longer the directory that this node runs in: it was removed, moved"
            " away, or something was mounted over it. Put it back before you start swarmd again"
        )


@contextlib.asynccontextmanager
async def hold_lock(path: Path, clock: Clock, unless: asyncio.Event) -> AsyncIterator[int | None]:
    """Own the state directory of this lock file; gives the descriptor, for workers to inherit.

    Gives None, and owns nothing, where `unless` is set before the lock is free.
    Raises StateDirInUseError, OrphansError, or CannotBootError where the file cannot be written.
    """
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        msg = f"cannot open the lock of the state directory: {error}"
        raise CannotBootError(msg) from error
    try:
        if await _wait(descriptor, path, clock, unless):
            _sign(descriptor, path)
            yield descriptor
        else:
            yield None
    finally:
        os.close(descriptor)


async def wait_lost(descriptor: int, path: Path, clock: Clock) -> None:
    """Return once the lock file at this path is another one than ours, or none."""
    while await asyncio.to_thread(_is_ours, descriptor, path):  # a dead disk may take its time
        await clock.sleep(_LOOK_SECONDS)


def _is_ours(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError:
        return True  # that the disk does not answer says nothing of where it is


async def _wait(descriptor: int, path: Path, clock: Clock, unless: asyncio.Event) -> bool:
    """Try again and again: a lock tells nobody that it is free without blocking a thread."""
    begun_at, said = clock.monotonic(), False
    while not _try(descriptor):
        if unless.is_set():
            return False
        waited = clock.monotonic() - begun_at
        _refuse(waited, descriptor, path)
        if waited >= _SAY_SECONDS and not said:
            said = True
            log.info("waiting for the state directory's lock", extra=logs.fields(lock=path))
        await clock.sleep(_POLL_SECONDS)
    return True


def _sign(descriptor: int, path: Path) -> None:
    """Say whose it is; on a full disk that is the first thing that fails."""
    try:
        os.truncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    except OSError as error:
        msg = f"cannot write the lock of the state directory, {path}: {error.strerror}"
        raise CannotBootError(msg) from error


def _try(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _refuse(waited: float, descriptor: int, path: Path) -> None:
    holder = os.pread(descriptor, 32, 0).strip().decode(errors="replace")
    if waited >= OWNER_SECONDS and holder.isdecimal() and not has_exited(int(holder)):
        msg = f"{path.parent} is in use by another swarmd, pid {holder}"
        raise StateDirInUseError(msg)
    if waited >= ORPHAN_SECONDS:
        msg = f"{path.parent} is held by workers that a killed swarmd, pid {holder}, left behind"
        raise OrphansError(msg)
