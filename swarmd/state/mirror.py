"""Files that processes share through the state directory, and that work while its disk fails.

If the disk does not accept new content promptly, it goes to a mirror on the node's tmpfs, and the
write is retried in the background. Readers prefer the mirror, which exists only until the disk has
caught up. A mirror survives a restart of swarmd, but not of the host.
"""

import contextlib
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmd.logs import fields, get_logger
from swarmd.state.state_dir import StateDir, replace_file

log = get_logger(__name__)

_STALL_SECONDS: Final = 1.0
_RETRY_SECONDS: Final = 1.0


def mirror_path(path: Path) -> Path:
    """Return the mirror of a file in `run` or `worker`. Raise OSError if there is no tmpfs."""
    state_dir = StateDir(path.parent.parent)
    if (volatile := state_dir.volatile) == state_dir:
        raise FileNotFoundError(f"{state_dir.root} has no directory on a tmpfs")
    return volatile.root / path.parent.name / path.name


def read(path: Path) -> bytes:
    """Return the latest content of a mirrored file. May raise OSError."""
    data = _read_mirror(path)
    return path.read_bytes() if data is None else data


def _read_mirror(path: Path) -> bytes | None:
    with contextlib.suppress(OSError):
        return mirror_path(path).read_bytes()
    return None


class MirroredFile:
    """The writer of a file. Its methods block for about a second at most."""

    def __init__(self, path: Path, save: Callable[[Path, bytes], None] = replace_file) -> None:
        self.path = path
        self._save = save
        self._condition = threading.Condition()
        self._pending: bytes | None = None
        self._is_flushing = False
        self._is_behind = False
        self._is_mirrored = False

    def load(self) -> bytes:
        """Return the content, and save what an earlier writer could not. May raise OSError."""
        with self._condition:
            if self._pending is not None:
                return self._pending
            if (data := _read_mirror(self.path)) is not None:
                self._is_behind = self._is_mirrored = True
                self._queue(data)
                return data
        return self.path.read_bytes()

    def write(self, data: bytes) -> None:
        """Replace the content. Failures are logged, not raised."""
        with self._condition:
            self._queue(data)
            self._condition.wait_for(
                lambda: self._pending is None or self._is_behind, _STALL_SECONDS
            )
            if self._pending is None:
                return
            self._is_behind, self._is_mirrored = True, False
            try:
                replace_file(mirror_path(self.path), self._pending)
                self._is_mirrored = True
            except OSError as error:
                log.warning(
                    "cannot keep a file in memory", extra=fields(file=self.path, reason=error)
                )

    def _queue(self, data: bytes) -> None:
        self._pending = data
        if not self._is_flushing:
            with contextlib.suppress(RuntimeError):  # Out of threads: the next write tries again.
                threading.Thread(target=self._flush, name="mirror", daemon=True).start()
                self._is_flushing = True

    def _flush(self) -> None:
        has_failed = False
        while True:
            data = self._pending
            assert data is not None
            try:
                self._save(self.path, data)
            except OSError as error:
                if not has_failed:
                    details = fields(file=self.path, reason=error)
                    log.warning("cannot write a file; retrying", extra=details)
                has_failed = True
                with self._condition:
                    self._is_behind = True
                    self._condition.notify_all()
                time.sleep(_RETRY_SECONDS)
                with self._condition:
                    if self._is_superseded():
                        return self._finish()
                continue
            with self._condition:
                if self._pending is data:
                    with contextlib.suppress(OSError):
                        mirror_path(self.path).unlink()
                    return self._finish()

    def _is_superseded(self) -> bool:
        """Return whether a later writer has replaced or removed this one's mirror."""
        try:
            return self._is_mirrored and mirror_path(self.path).read_bytes() != self._pending
        except OSError as error:
            return isinstance(error, FileNotFoundError)

    def _finish(self) -> None:
        self._pending = None
        self._is_flushing = self._is_behind = self._is_mirrored = False
        self._condition.notify_all()
