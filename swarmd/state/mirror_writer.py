"""Write the files that `swarmd.state.mirror` reads."""

import contextlib
import threading
import time
from pathlib import Path
from typing import Final

from swarmd.common.logs import fields, get_logger
from swarmd.state.mirror import mirror_path, read_mirror
from swarmd.state.state_dir import replace_file

log = get_logger(__name__)
_STALL_SECONDS: Final = 1.0
_RETRY_SECONDS: Final = 1.0


class MirroredFile:
    """The writer of a file. Its methods block for about a second at most.

    Unless it `waits` for the disk, every write goes to the mirror first, and is synced afterwards.
    """

    def __init__(self, path: Path, *, waits: bool = True) -> None:
        self.path = path
        self._waits = waits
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
            if (data := read_mirror(self.path)) is not None:
                self._is_behind = self._is_mirrored = True
                self._queue(data)
                return data
        return self.path.read_bytes()

    def write(self, data: bytes) -> None:
        """Replace the content. Failures are logged, not raised."""
        with self._condition:
            self._queue(data)
            if self._waits or not _has_mirror(self.path):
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
                replace_file(self.path, data)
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


def _has_mirror(path: Path) -> bool:
    try:
        return mirror_path(path).parent.is_dir()
    except OSError:
        return False
