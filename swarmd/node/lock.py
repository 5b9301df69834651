"""The lock that restricts a state directory to one node.

Subprocesses inherit the lock. If the parent crashes, they keep it until they exit, so the next node
never runs alongside them.

If the directory is removed, moved or hidden by a mount, the lock no longer protects its path and
acknowledged writes would be lost. The node detects this and stops. If only the lock file is gone,
its process manager can safely restart it.
"""

import asyncio
import contextlib
import errno
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from swarmd.common import logs
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.errors import CannotBootError, SwarmError
from swarmd.state.state_dir import StateDir
from swarmd.system.files.file_locks import try_lock
from swarmd.system.files.path_events import watch_path
from swarmd.system.processes.forks import close_on_fork
from swarmd.system.processes.process_exits import has_exited

log = logs.get_logger(__name__)
OWNER_SECONDS: Final = 3.0  # time to wait for a parent that may be exiting
ORPHAN_SECONDS: Final = 6.0  # longer than an orphaned subprocess may take to stop
_POLL_SECONDS: Final = 0.05
_CHECK_INTERVAL_SECONDS: Final = 1.0
_RECHECK_SECONDS: Final = 60.0  # a change by another NFS client causes no event
_REMOVAL_SECONDS: Final = 0.5  # for `rm -r` to delete the rest of the directory
_LOG_AFTER_SECONDS: Final = 0.3  # status checks also take the lock briefly


class StateDirInUseError(CannotBootError):
    """Another swarmd owns the directory."""


class OrphansError(SwarmError):
    """Subprocesses of a killed node still hold the lock. A retry may succeed."""


class StateDirLostError(CannotBootError):
    """The state directory has disappeared. Restarting at the same path would create a new node."""

    def __init__(self, directory: Path) -> None:
        super().__init__(
            f"state directory {directory} was removed, moved or hidden by a mount while the node"
            " was running. Restore it before starting swarmd again"
        )


@contextlib.asynccontextmanager
async def hold_lock(path: Path, clock: Clock, unless: asyncio.Event) -> AsyncIterator[int | None]:
    """Acquire the lock, and yield its descriptor for subprocesses to inherit.

    Yield None if `unless` is set before the lock is acquired. Raise StateDirInUseError or
    OrphansError after a timeout, and CannotBootError if the file cannot be opened.
    """
    try:
        descriptor = _open(path)
    except OSError as error:
        msg = f"cannot open the lock of the state directory: {error}"
        raise CannotBootError(msg) from error
    try:
        close_on_fork(descriptor)
        if await _acquire(descriptor, path, clock, unless):
            _write_pid(descriptor)
            yield descriptor
        else:
            yield None
    finally:
        os.close(descriptor)


async def explain_loss(state_dir: StateDir, clock: Clock) -> SwarmError:
    """Return the error for a lost lock. While the key exists, a restart creates no new node."""
    await clock.sleep(_REMOVAL_SECONDS)
    if await asyncio.to_thread(os.path.lexists, state_dir.node_key):
        return SwarmError(f"{state_dir.lock} was removed: start swarmd again to recreate it")
    return StateDirLostError(state_dir.root)


async def wait_lost(descriptor: int, path: Path, clock: Clock) -> None:
    """Wait until the path no longer refers to the locked file."""
    loop, changed = asyncio.get_running_loop(), asyncio.Event()
    with contextlib.ExitStack() as stack:
        seconds = _CHECK_INTERVAL_SECONDS
        with contextlib.suppress(OSError, RuntimeError):  # without events, polling remains
            stack.enter_context(watch_path(path, lambda: loop.call_soon_threadsafe(changed.set)))
            seconds = _RECHECK_SECONDS
        while await asyncio.to_thread(_is_same_file, descriptor, path):  # a failing disk can block
            await wait_event(changed, clock, seconds)
            changed.clear()


def _is_same_file(descriptor: int, path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), path.stat())
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError:
        return True  # an I/O error does not mean that the file has moved


async def _acquire(descriptor: int, path: Path, clock: Clock, cancelled: asyncio.Event) -> bool:
    """Poll for the lock, because waiting in flock would block a thread."""
    started_at, logged = clock.monotonic(), False
    while not try_lock(descriptor):
        if cancelled.is_set():
            return False
        waited = clock.monotonic() - started_at
        _check_timeout(waited, descriptor, path)
        if waited >= _LOG_AFTER_SECONDS and not logged:
            logged = True
            log.info("waiting for the state directory's lock", extra=logs.fields(lock=path))
        await clock.sleep(_POLL_SECONDS)
    return True


def _open(path: Path) -> int:
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except OSError as error:
        if error.errno not in (errno.EROFS, errno.EIO) or not path.exists():
            raise
    return os.open(path, os.O_RDONLY)  # flock does not need write access


def _write_pid(descriptor: int) -> None:
    """Record the owner's PID for error messages, if the disk allows it."""
    with contextlib.suppress(OSError):
        os.truncate(descriptor, os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0))


def _check_timeout(waited: float, descriptor: int, path: Path) -> None:
    holder = os.pread(descriptor, 32, 0).strip().decode(errors="replace")
    if waited >= OWNER_SECONDS and holder.isdecimal() and not has_exited(int(holder)):
        msg = f"{path.parent} is in use by another swarmd, pid {holder}"
        raise StateDirInUseError(msg)
    if waited >= ORPHAN_SECONDS:
        msg = f"{path.parent} is still locked by subprocesses of a killed swarmd, pid {holder}"
        raise OrphansError(msg)
