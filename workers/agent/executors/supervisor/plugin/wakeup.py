"""Wake supervisord's loop with a self-pipe.

The loop polls with a one-second timeout, and signals do not interrupt it (PEP 475). A child's exit
would be noticed up to a second late if another process keeps its output open. With this pipe, any
signal, including SIGCHLD, or an explicit request wakes the loop immediately.

This module must import only the standard library and Supervisor.
"""

import contextlib
import os
import signal
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from supervisor.medusa import asyncore_25 as asyncore

_MIN_SECONDS: Final = 0.001  # A timer of 0 would be disabled.
_RETRY_SECONDS: Final = 0.2


class Wakeup:
    """A dispatcher in supervisord's socket map that runs `callback` on each wake-up."""

    def __init__(self, callback: Callable[[], None], log: Any) -> None:
        self._log = log
        self._callback = callback
        self._due = 0.0
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        asyncore.socket_map[self._reader] = self
        self._receive_signals()
        signal.signal(signal.SIGALRM, _ignore_signal)  # Only the byte in the pipe matters.

    def _receive_signals(self) -> None:
        self._pid = os.getpid()
        signal.set_wakeup_fd(self._writer, warn_on_full_buffer=False)

    def now(self) -> None:
        """Wake up right after this pass of the loop. Any thread may call this."""
        with contextlib.suppress(OSError):  # A full pipe already guarantees a wake-up.
            os.write(self._writer, b"\0")

    def within(self, seconds: float) -> None:
        """Wake up within `seconds`."""
        due = time.monotonic() + seconds
        if not self._due or due < self._due:
            self._due = due
            signal.setitimer(signal.ITIMER_REAL, max(seconds, _MIN_SECONDS))

    def close(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.set_wakeup_fd(-1)
        del asyncore.socket_map[self._reader]
        writer, self._writer = self._writer, -1
        os.close(writer)
        os.close(self._reader)

    # The dispatcher interface that supervisord's loop requires.

    def readable(self) -> bool:
        # supervisord daemonizes after loading plugins. If any of them has imported asyncio,
        # Python 3.15 unsets the pipe in that fork.
        if self._pid != os.getpid():
            self._receive_signals()
        return True

    def writable(self) -> bool:
        return False

    def handle_read_event(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.read(self._reader, 65536)
        if time.monotonic() >= self._due:
            self._due = 0.0
        self._callback()

    def handle_write_event(self) -> None:
        """Do nothing; the dispatcher is never writable."""

    def handle_error(self) -> None:
        """Log an exception from the callback, and run it again for the work that it skipped."""
        self._log.critical(traceback.format_exc())
        self.within(_RETRY_SECONDS)


def _ignore_signal(_signal: int, _frame: FrameType | None) -> None:
    pass
