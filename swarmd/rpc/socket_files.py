"""Notice that the files of listening Unix sockets were deleted."""

import asyncio
import contextlib
import os
import stat
from collections.abc import Collection
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.system.files.path_events import watch_files

RETRY_SECONDS: Final = 1.0
"""The interval between attempts to bind an unavailable address."""


async def wait_deleted(
    paths: Collection[Path], clock: Clock, seconds: float | None = None
) -> dict[Path, int | None]:
    """Wait for a deletion or the timeout, and return each missing file's last mode, if known.

    The mode of a user socket changes when a role is granted, so a new socket must keep it.
    """
    changed = asyncio.Event()
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(watch_files(paths, changed.set, removals=True))
        except OSError:  # Without inotify, the caller's loop acts as a poll.
            seconds = RETRY_SECONDS
        files = {}
        for path in paths:
            with contextlib.suppress(OSError):
                files[path] = os.open(path, os.O_PATH)
                stack.callback(os.close, files[path])
        if len(files) == len(paths):
            await wait_event(changed, clock, seconds)
        if changed.is_set() or len(files) < len(paths):
            await clock.sleep(RETRY_SECONDS)  # A new file would make a running `rm -r` fail.
        modes = {path: stat.S_IMODE(os.fstat(file).st_mode) for path, file in files.items()}
    return {path: modes.get(path) for path in paths if not os.path.lexists(path)}  # noqa: ASYNC240


def restore_mode(path: Path, mode: int | None) -> None:
    if mode is not None:
        with contextlib.suppress(OSError):
            path.chmod(mode)
