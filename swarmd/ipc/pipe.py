"""Non-blocking, line-based I/O on pipes.

The reader and the writer take ownership of their descriptor: they make it non-blocking and
non-inheritable, and close it.
"""

import asyncio
import contextlib
import fcntl
import os
import sys
import termios
from collections.abc import Callable
from typing import Final

from swarmd.common import logs

log = logs.get_logger(__name__)
_CHUNK_BYTES: Final = 65536
MAX_LINE_BYTES: Final = 1 << 20
MAX_PENDING_BYTES: Final = 4 << 20


class LineReader:
    """A reader that calls `on_line` for each line, without the newline, and `on_end` at EOF.

    It reads on the running event loop from construction until `close`. Lines longer than
    MAX_LINE_BYTES are logged and skipped. The callbacks must not raise.
    """

    def __init__(
        self, descriptor: int, on_line: Callable[[bytes], None], on_end: Callable[[], None]
    ) -> None:
        _configure_descriptor(descriptor)
        self._descriptor = descriptor
        self._on_line = on_line
        self._on_end = on_end
        self._partial_line = b""
        self._skipping = False
        self._open = True
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(descriptor, self._read)

    def drain(self) -> None:
        """Read all buffered data, such as the final messages of a process that has exited."""
        while self._open and self._read():
            pass

    def close(self) -> None:
        """Stop reading, without calling `on_end`."""
        if self._open:
            self._open = False
            self._loop.remove_reader(self._descriptor)
            os.close(self._descriptor)

    def _read(self) -> bool:
        """Read one chunk, and return whether there was any data."""
        try:
            chunk = os.read(self._descriptor, _CHUNK_BYTES)
        except BlockingIOError:
            return False
        except OSError:
            chunk = b""
        if not chunk:
            self.close()
            self._on_end()
            return False
        self._split(chunk)
        return True

    def _split(self, chunk: bytes) -> None:
        *lines, self._partial_line = (self._partial_line + chunk).split(b"\n")
        for line in lines:
            if self._skipping or len(line) > MAX_LINE_BYTES:
                self._skipping = False
                log.error("ignored a message that is too long", extra=_limit_fields())
            elif self._open:
                self._on_line(line)
        if len(self._partial_line) > MAX_LINE_BYTES:
            self._partial_line = b""
            self._skipping = True


class LineWriter:
    """A writer that buffers lines while the pipe is full.

    A closed pipe is not an error, because the reading side detects that the peer has exited. If the
    buffer would exceed MAX_PENDING_BYTES, lines are dropped and an error is logged.
    """

    def __init__(self, descriptor: int) -> None:
        _configure_descriptor(descriptor)
        self._descriptor = descriptor
        self._pending = bytearray()
        self._dropping = False
        self._open = True
        self._loop = asyncio.get_running_loop()

    @property
    def has_pending(self) -> bool:
        """Whether any data is still buffered."""
        return bool(self._pending)

    @property
    def unread_bytes(self) -> int:
        """The number of bytes in the pipe that the reader has not taken."""
        if not self._open:
            return 0
        count = fcntl.ioctl(self._descriptor, termios.FIONREAD, bytes(4))
        return int.from_bytes(count, sys.byteorder)

    def write(self, line: bytes) -> None:
        """Send a line, which must include its newline. Lines are delivered in order."""
        if not self._open:
            return
        if len(self._pending) + len(line) > MAX_PENDING_BYTES:
            if not self._dropping:
                log.error("dropped a message: it is too long, or the reader is not keeping up")
            self._dropping = True
            return
        self._dropping = False
        had_pending = self.has_pending
        self._pending += line
        if not had_pending:
            self._flush()
        if self.has_pending:
            self._loop.add_writer(self._descriptor, self._flush)

    def close(self) -> None:
        """Close the pipe and discard any buffered data."""
        self._pending.clear()
        if self._open:
            self._open = False
            self._loop.remove_writer(self._descriptor)
            os.close(self._descriptor)

    def _flush(self) -> None:
        try:
            with contextlib.suppress(BlockingIOError):
                while self._pending:
                    del self._pending[: os.write(self._descriptor, self._pending)]
        except OSError:
            self.close()
        if self._open and not self.has_pending:
            self._loop.remove_writer(self._descriptor)


def _limit_fields() -> dict[str, dict[str, int]]:
    return logs.fields(most_bytes=MAX_LINE_BYTES)


def _configure_descriptor(descriptor: int) -> None:
    os.set_blocking(descriptor, False)
    os.set_inheritable(descriptor, False)
