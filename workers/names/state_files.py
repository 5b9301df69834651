"""Read and watch the state files that the agent writes for the DNS server."""

import asyncio
import contextlib
import ctypes
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.state import mirror
from swarmd.system.libc import LIBC
from workers.agent.networks import cache_files

_IN_MOVED_TO: Final = 0x80  # inotify event for a file renamed into the directory
_BUFFER_BYTES: Final = 4096


def read_discovery(path: Path) -> FollowResponse | None:
    """Read the discovery data. Return None on error, so that the caller keeps its old data."""
    return cache_files.load(FollowResponse, path, lambda: mirror.read(path))


@contextlib.contextmanager
def watch_file(path: Path, on_change: Callable[[], None]) -> Iterator[None]:
    """Call `on_change` from the event loop whenever the file or its mirror is replaced.

    Raises OSError.
    """
    watch = LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    if watch < 0:
        raise _last_error(path)
    loop = asyncio.get_running_loop()

    def read_events() -> None:
        events = os.read(watch, _BUFFER_BYTES)
        if path.name.encode() + b"\0" in events:
            on_change()

    try:
        if LIBC.inotify_add_watch(watch, os.fsencode(path.parent), _IN_MOVED_TO) < 0:
            raise _last_error(path)
        with contextlib.suppress(OSError):  # Without a tmpfs, there are no mirrors.
            mirrors = mirror.mirror_path(path).parent
            LIBC.inotify_add_watch(watch, os.fsencode(mirrors), _IN_MOVED_TO)
        loop.add_reader(watch, read_events)
        yield
    finally:
        loop.remove_reader(watch)
        os.close(watch)


def _last_error(path: Path) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number), str(path.parent))
