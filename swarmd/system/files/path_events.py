"""Notice when a file is written or a path may refer to another file, without polling."""

import asyncio
import contextlib
import os
import select
import struct
import threading
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from swarmd.system.libc import LIBC, check

# See inotify(7). Removing an open file only changes its link count, which is an attribute.
_IN_MODIFY: Final = 0x2
_IN_ATTRIB: Final = 0x4
_IN_MOVED_FROM: Final = 0x40
_IN_MOVED_TO: Final = 0x80
_IN_CREATE: Final = 0x100
_IN_DELETE: Final = 0x200
_IN_DELETE_SELF: Final = 0x400
_IN_MOVE_SELF: Final = 0x800
_IN_DONT_FOLLOW: Final = 0x2000000
_BUFFER_BYTES: Final = 4096
_EVENT: Final = struct.Struct("i8xI")  # the watch, and the size of the name that follows


class DirectoryWrites:
    """Watches that share an inotify instance, because by default a user can have only 128."""

    def __init__(self) -> None:
        self._inotify = -1
        self._callbacks: dict[int, list[Callable[[], None]]] = {}

    @contextlib.contextmanager
    def watch(self, directory: Path, on_write: Callable[[], None]) -> Iterator[None]:
        """Call `on_write` from the event loop after a file in it is written. Raises OSError."""
        loop = asyncio.get_running_loop()
        if not self._callbacks:
            self._inotify = check(LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
            loop.add_reader(self._inotify, self._read_events)
        try:
            watch = check(LIBC.inotify_add_watch(self._inotify, os.fsencode(directory), _IN_MODIFY))
            callbacks = self._callbacks.setdefault(watch, [])
            callbacks.append(on_write)
            try:
                yield
            finally:
                callbacks.remove(on_write)
                if not callbacks:
                    del self._callbacks[watch]
                    LIBC.inotify_rm_watch(self._inotify, watch)
        finally:
            if not self._callbacks:
                loop.remove_reader(self._inotify)
                os.close(self._inotify)

    def _read_events(self) -> None:
        events, offset = os.read(self._inotify, _BUFFER_BYTES), 0
        while offset < len(events):
            watch, name_bytes = _EVENT.unpack_from(events, offset)
            offset += _EVENT.size + name_bytes
            for callback in self._callbacks.get(watch, ()):
                callback()


@contextlib.contextmanager
def watch_files(
    paths: Collection[Path], on_change: Callable[[], None], *, removals: bool = False
) -> Iterator[None]:
    """Call `on_change` from the event loop whenever one of the files is created or replaced.

    With `removals`, call it when one is deleted or moved away instead. A file whose directory does
    not exist is not watched. Raises OSError.
    """
    inotify = check(LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
    mask = _IN_MOVED_FROM | _IN_DELETE if removals else _IN_MOVED_TO | _IN_CREATE
    loop = asyncio.get_running_loop()

    def read_events() -> None:
        events = os.read(inotify, _BUFFER_BYTES)
        if any(os.fsencode(path.name) + b"\0" in events for path in paths):
            on_change()

    try:
        for directory in {os.fsencode(path.parent) for path in paths}:
            with contextlib.suppress(FileNotFoundError):
                check(LIBC.inotify_add_watch(inotify, directory, mask))
        loop.add_reader(inotify, read_events)
        yield
    finally:
        loop.remove_reader(inotify)
        os.close(inotify)


@contextlib.contextmanager
def watch_path(path: Path, on_event: Callable[[], object]) -> Iterator[None]:
    """Call `on_event` in a thread after any mount, and if a component is moved or removed.

    Raise OSError if the kernel cannot provide the events, or RuntimeError without a free thread.
    """
    with contextlib.ExitStack() as stack:

        def closing(descriptor: int) -> int:
            stack.callback(os.close, descriptor)
            return descriptor

        inotify = closing(check(LIBC.inotify_init1(os.O_CLOEXEC)))
        for component in {path, *path.absolute().parents, *path.resolve().parents}:
            mask = _IN_DELETE_SELF | _IN_MOVE_SELF | _IN_DONT_FOLLOW
            mask |= _IN_ATTRIB if component == path else 0
            check(LIBC.inotify_add_watch(inotify, os.fsencode(component), mask))
        stop_reader, stop_writer = map(closing, os.pipe())
        # An event loop cannot wait for mounts, because their file is always readable.
        poll = select.poll()
        poll.register(closing(os.open("/proc/self/mountinfo", os.O_RDONLY)), select.POLLPRI)
        poll.register(inotify, select.POLLIN)
        poll.register(stop_reader, select.POLLIN)

        def forward() -> None:
            while stop_reader not in (ready := dict(poll.poll())):
                if inotify in ready:
                    os.read(inotify, _BUFFER_BYTES)
                on_event()

        thread = threading.Thread(target=forward, name="path-events", daemon=True)
        thread.start()
        try:
            yield
        finally:
            os.write(stop_writer, b"\0")
            thread.join()
