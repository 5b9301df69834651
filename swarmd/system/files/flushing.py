"""Make changes to files survive a power cut, without depending on the disk.

A change that the kernel has accepted stays accepted if the disk then fails or stalls. Use
`swarmd.state.state_dir.replace_file` for content that must be refused in that case.
"""

import contextlib
import os
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

STALL_SECONDS: Final = 5.0
"""The duration of a write after which its disk no longer counts as working."""


def flush(*paths: Path, seconds: float = STALL_SECONDS) -> None:
    """Sync the contents of files and the entries of directories. Missing paths are skipped.

    The sync continues in the background after `seconds`.
    """
    _run(os.fsync, paths, seconds)


def flush_user_files(paths: Iterable[Path], seconds: float = STALL_SECONDS) -> None:
    """Sync files that another program has written or deleted, and the links that lead to them."""
    both = {form for path in paths for form in (path.absolute(), Path(os.path.realpath(path)))}
    flush(*both, *{parent for path in both for parent in path.parents}, seconds=seconds)


def flush_file_system(path: Path) -> None:
    """Sync the whole file system of a path, however long that takes."""
    from swarmd.system.libc import LIBC  # noqa: PLC0415 - swarmctl also runs without Linux

    _run(LIBC.syncfs, [path], None)


def _run(sync: Callable[[int], object], paths: Iterable[Path], seconds: float | None) -> None:
    def sync_all() -> None:
        for path in paths:
            with contextlib.suppress(OSError):
                if path.is_file() or path.is_dir():  # Opening a device can have side effects.
                    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
                    try:
                        sync(descriptor)
                    finally:
                        os.close(descriptor)

    thread = threading.Thread(target=sync_all, name="flush", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # Out of threads: sync in this one, unless the caller must not wait.
        if seconds != 0:
            sync_all()
    else:
        thread.join(seconds)
