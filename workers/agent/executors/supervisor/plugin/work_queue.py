"""A thread for work that may block indefinitely, such as a write to a failing disk.

Unlike ThreadPoolExecutor, it accepts jobs before supervisord daemonizes, survives a shortage of
threads, and does not delay the exit.
"""

import contextlib
import signal
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from typing import NamedTuple


class _Job(NamedTuple):
    call: Callable[[], object]
    size: int
    submitted_at: float


class WorkQueue:
    """Runs calls one at a time, in order.

    Both callbacks run in the queue's thread: `on_error` receives a traceback, and `on_progress` is
    called when a job finishes after `request_progress`.
    """

    def __init__(
        self,
        name: str,
        on_error: Callable[[str], None],
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        self._name = name
        self._on_error = on_error
        self._on_progress = on_progress
        self._jobs: deque[_Job] = deque()  # The first one is running.
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._is_open = False
        self._wants_progress = False
        self._finished = 0
        self.size = 0
        """The total size of the unfinished jobs."""

    def open(self) -> None:
        """Start running jobs. A process that daemonizes must do that first."""
        with self._changed:
            self._is_open = True
            self._start_thread()

    def submit(self, call: Callable[[], object], size: int = 0) -> int:
        """Queue a call, and return a ticket for `is_done`."""
        with self._changed:
            self._jobs.append(_Job(call, size, time.monotonic()))
            self.size += size
            self._start_thread()
            self._changed.notify_all()
            return self._finished + len(self._jobs)

    def is_done(self, ticket: int) -> bool:
        return self._finished >= ticket

    def request_progress(self) -> None:
        """Have `on_progress` called after the next job. Check the awaited condition afterwards."""
        self._wants_progress = True

    @property
    def lag(self) -> float:
        """The age in seconds of the oldest unfinished job."""
        with self._changed:
            return time.monotonic() - self._jobs[0].submitted_at if self._jobs else 0.0

    def close(self, timeout: float | None) -> None:
        """Wait for the queued jobs, and abandon those that outlast the timeout."""
        with self._changed:
            self._changed.wait_for(lambda: not (self._jobs and self._thread), timeout)
            self._is_open = False
            self._changed.notify_all()

    def _start_thread(self) -> None:
        if self._is_open and self._jobs and self._thread is None:
            thread = threading.Thread(target=self._run, name=self._name, daemon=True)
            with contextlib.suppress(RuntimeError):  # Out of PIDs: the next job tries again.
                thread.start()
                self._thread = thread

    def _run(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        while self._run_next():
            if self._wants_progress:
                self._wants_progress = False
                self._on_progress()

    def _run_next(self) -> bool:
        with self._changed:
            self._changed.wait_for(lambda: self._jobs or not self._is_open)
            if not self._is_open:
                return False
            job = self._jobs[0]
        try:
            job.call()
        except Exception:  # noqa: BLE001 - one job must not stop the others
            self._on_error(traceback.format_exc())
        with self._changed:
            self._jobs.popleft()
            self._finished += 1
            self.size -= job.size
            self._changed.notify_all()
        return True
