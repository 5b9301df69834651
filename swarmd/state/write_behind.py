"""Continue when a write to disk fails or is slow, and save the changes later.

    put ─▶ unsaved ─▶ save (disk)     normally, and `flush` waits for it
              └─────▶ spill (tmpfs)   while the disk fails or is slow, and `flush` does not wait

The spill lets the next process continue after a crash. Only a reboot loses unsaved changes.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, Generic, Protocol, TypeVar

from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, background, time_limit, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.system.files.flushing import STALL_SECONDS

log = get_logger(__name__)
V = TypeVar("V")
V_contra = TypeVar("V_contra", contravariant=True)

SLOW_SECONDS: Final = 0.5
"""The longest that `flush` waits."""
RETRY_SECONDS: Final = 1.0
_CLOSE_SECONDS: Final = 2.0


class Spill(Protocol[V_contra]):
    """A copy of the unsaved changes in memory that outlives the process. It never blocks."""

    def write(self, changes: Mapping[str, V_contra]) -> None:
        """Add changes atomically, or raise OSError."""

    def clear(self) -> None:
        """Remove all changes."""


class WriteBehind(Generic[V]):
    """The latest unsaved value of each key.

    `save` writes a batch atomically or raises SwarmError. An empty batch tests the disk.
    `on_problem` receives a description when the disk fails or stalls, and "" when it recovers.
    """

    def __init__(
        self,
        location: str,
        save: Callable[[Mapping[str, V]], Awaitable[None]],
        spill: Spill[V] | None,
        clock: Clock,
        on_problem: Callable[[str], None],
    ) -> None:
        self._location = location
        self._save = save
        self._spill = spill
        self._clock = clock
        self._on_problem = on_problem
        self._unsaved: dict[str, V] = {}
        self._unspilled: dict[str, V] | None = None  # None while the spill is not in use
        self._puts = self._saved_puts = self._attempts = 0
        self._is_slow = False
        self._started_at = 0.0  # of the last attempt
        self._saving = asyncio.Event()
        self._wake = asyncio.Event()
        self._retry = asyncio.Event()
        self._progress = Changes()
        self.error: SwarmError | None = None
        """The error of the last attempt to save."""
        self.problem = ""

    @property
    def is_behind(self) -> bool:
        return self._saved_puts < self._puts

    def put(self, changes: Mapping[str, V]) -> None:
        """Queue changes. They are saved together, and not before any earlier change."""
        self._unsaved.update(changes)
        self._puts += 1
        self._wake.set()
        if self._unspilled is not None:
            self._unspilled.update(changes)
        if self._unspilled is not None or self._is_slow or self.error:
            self._write_spill()

    def resume(self, changes: Mapping[str, V]) -> None:
        """Queue the changes that the previous process left in the spill."""
        self._unspilled = {}
        self.put(changes)

    async def flush(self) -> None:
        """Wait until the changes so far are saved, or the disk turns out to fail or be slow."""
        puts = self._puts
        await self._progress.wait_until(
            lambda: self._saved_puts >= puts or self._is_slow or bool(self.error)
        )

    async def wait_saved(self, *, unless_problem: bool = False) -> None:
        """Wait until the changes so far are on disk."""
        puts = self._puts
        await self._progress.wait_until(
            lambda: self._saved_puts >= puts or (unless_problem and bool(self.problem))
        )

    async def retry(self) -> None:
        """Try the disk now if the last attempt failed, and wait briefly for the result."""
        attempts = self._attempts
        if self.error:
            self._retry.set()
            await self._progress.wait_until(lambda: self._attempts > attempts or self._is_slow)

    async def run(self) -> None:
        """Save changes until cancelled."""
        async with background(self._monitor()):
            while True:
                await self._wake.wait()
                await asyncio.sleep(0)  # A task that started with the change can share its sync.
                self._wake.clear()
                await self._attempt()
                if self.problem:
                    await wait_event(self._retry, self._clock, RETRY_SECONDS)
                    self._retry.clear()
                    self._wake.set()

    async def close(self) -> None:
        """Make a last attempt to save, after `run` has been cancelled."""
        if self._unsaved:
            self._write_spill()
            with contextlib.suppress(TimeoutError):
                async with time_limit(_CLOSE_SECONDS):
                    await self._attempt()

    async def _attempt(self) -> None:
        batch, puts, self._started_at = dict(self._unsaved), self._puts, self._clock.monotonic()
        self._saving.set()
        try:
            await self._save(batch)
        except SwarmError as error:
            self.error = error
            self._write_spill()
        else:
            self.error, self._saved_puts = None, puts
            self._unsaved = {
                key: value
                for key, value in self._unsaved.items()
                if key not in batch or batch[key] is not value
            }
            if not self._unsaved:
                self._clear_spill()
        finally:
            self._saving.clear()
        seconds = self._clock.monotonic() - self._started_at
        self._is_slow = seconds >= SLOW_SECONDS
        if self._is_slow and self._unsaved:
            self._write_spill()
        self._attempts += 1
        if self.error or seconds < STALL_SECONDS:
            self._set_problem(str(self.error or ""))
        self._progress.notify()

    async def _monitor(self) -> None:
        """Detect slow attempts. One timer serves all attempts that start while it runs."""
        while True:
            await self._saving.wait()
            attempts = self._attempts
            await self._clock.sleep(self._started_at + SLOW_SECONDS - self._clock.monotonic())
            if self._attempts == attempts and self._saving.is_set():
                await self._monitor_slow_attempt()

    async def _monitor_slow_attempt(self) -> None:
        attempts = self._attempts
        self._is_slow = True
        self._write_spill()
        self._progress.notify()
        await wait_event(self._progress.next, self._clock, STALL_SECONDS - SLOW_SECONDS)
        if self._attempts > attempts:
            return
        seconds = f"{STALL_SECONDS:g} s"
        self._set_problem(f"a write to {self._location} takes more than {seconds}: check the disk")
        self._progress.notify()
        await self._progress.next.wait()

    def _write_spill(self) -> None:
        if self._unspilled is None:
            self._unspilled = dict(self._unsaved)
        if self._spill is not None and self._unspilled:
            try:
                self._spill.write(self._unspilled)
            except OSError as error:
                log.debug("cannot keep unsaved changes in a tmpfs", extra=fields(reason=error))
            else:
                self._unspilled = {}

    def _clear_spill(self) -> None:
        if self._spill is not None and self._unspilled is not None:
            self._spill.clear()
        self._unspilled = None

    def _set_problem(self, problem: str) -> None:
        if problem != self.problem:
            self.problem = problem
            self._on_problem(problem)
