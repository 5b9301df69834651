"""Retry work that fails, and make a failure that repeats a problem of the node."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Final, NoReturn, Protocol, Self

from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.scheduling.node_problems import ProblemKind

log = get_logger(__name__)
_MIN_FAILURES: Final = 3
_TOLERATED_SECONDS: Final = {
    ProblemKind.NETWORK: 2.0,
    ProblemKind.TASKS: 10.0,
    ProblemKind.AGENT: 15.0,  # longer than a leader election
}
_RECOVERY_SECONDS: Final = 25.0  # longer than the timeout of a command
_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 5.0


class Report(Protocol):
    """Records a problem, or clears it if the message is empty."""

    def __call__(self, kind: ProblemKind, message: str, /, *, source: str) -> None: ...


_report: ContextVar[Report | None] = ContextVar("report", default=None)


@contextlib.contextmanager
def reporting_to(report: Report) -> Iterator[None]:
    """Report the repeated failures of all tasks that the block creates.

    As with logging, a component needs no argument for this, so none can be left unconnected.
    """
    token = _report.set(report)
    try:
        yield
    finally:
        _report.reset(token)


def report_problem(kind: ProblemKind, message: str, *, source: str) -> None:
    """Record a problem of the node at once, or clear it if the message is empty."""
    if report := _report.get():
        report(kind, message, source=source)


class Failures:
    """The consecutive failures of one action, such as "renew the certificate".

    Each new error is logged once. As a context manager, it clears its problem on exit.
    """

    def __init__(
        self,
        action: str,
        clock: Clock,
        kind: ProblemKind = ProblemKind.AGENT,
        *,
        quiet: bool = False,
    ) -> None:
        """Set `quiet` if single failures are normal, and so are not logged as warnings."""
        self._level = logging.INFO if quiet else logging.WARNING
        self._action = action
        self._clock = clock
        self._kind = kind
        self._since = 0.0
        self._recovery: asyncio.TimerHandle | None = None
        self._count = 0
        self.error = ""
        """The last error, or empty if the last attempt succeeded."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    def add(self, error: BaseException | str) -> None:
        """Record a failed attempt."""
        self._cancel_recovery()
        now, text = self._clock.monotonic(), str(error) or type(error).__name__
        if text != self.error:
            bug = None if isinstance(error, SwarmError | OSError | str) else error
            log.log(
                self._level, "failed to %s", self._action, extra=fields(reason=text), exc_info=bug
            )
        if not self._count:
            self._since = now
        self._count, self.error = self._count + 1, text
        if self._count >= _MIN_FAILURES and now - self._since >= _TOLERATED_SECONDS[self._kind]:
            self._publish(f"failed to {self._action}: {text}")

    def clear(self) -> None:
        """Record a success, or that the action is no longer needed."""
        self._cancel_recovery()
        if self._count:
            self._count, self.error = 0, ""
            self._publish("")

    def clear_unless_repeated(self) -> None:
        """Start an attempt that does not return if it works, such as reading a stream."""
        if self._count and self._recovery is None:
            self._recovery = asyncio.get_running_loop().call_later(_RECOVERY_SECONDS, self.clear)

    def _cancel_recovery(self) -> None:
        if self._recovery is not None:
            self._recovery.cancel()
            self._recovery = None

    def _publish(self, message: str) -> None:
        if report := _report.get():
            report(self._kind, message, source=f"{self._action} {id(self)}")


class ReconcileLoop:
    """A loop that runs `reconcile` on request, periodically, and with backoff after a failure.

    `reconcile` receives whether this is a resync, in which it must not trust what it remembers of
    the host. It returns the seconds until it must run again, or None if it has nothing to maintain.
    """

    def __init__(
        self,
        action: str,
        reconcile: Callable[[bool], Awaitable[float | None]],
        clock: Clock,
        *,
        kind: ProblemKind = ProblemKind.NETWORK,
        resync_seconds: float = 60.0,
        pause_seconds: float = 0.0,
    ) -> None:
        """Create a loop. A pause after each pass combines a burst of requests."""
        self._reconcile = reconcile
        self._clock = clock
        self._resync_seconds = resync_seconds
        self._pause_seconds = pause_seconds
        self._failures = Failures(action, clock, kind)
        self._next_resync = clock.monotonic()
        self._wakeup = asyncio.Event()
        self._next_pass = self._current_pass = asyncio.Event()

    @property
    def error(self) -> str:
        """The error of the last pass, or empty."""
        return self._failures.error

    def wake(self) -> None:
        """Request a pass."""
        self._wakeup.set()

    def resync(self) -> None:
        """Request a resync."""
        self._next_resync = self._clock.monotonic()
        self.wake()

    async def sync(self) -> None:
        """Request a pass, and wait until it has succeeded or failed."""
        self.wake()
        await self._next_pass.wait()

    async def passes(self) -> AsyncIterator[None]:
        """Yield immediately, and then after each pass."""
        while True:
            finished = self._current_pass
            yield
            await finished.wait()

    async def run(self) -> NoReturn:
        """Reconcile until cancelled."""
        retry_seconds = _MIN_RETRY_SECONDS
        with self._failures:
            while True:
                seconds, pause = await self._run_pass(), self._pause_seconds
                if self.error:  # The pause keeps a pass from waking itself through notifications.
                    seconds, pause = retry_seconds, _MIN_RETRY_SECONDS
                    retry_seconds = min(2 * retry_seconds, _MAX_RETRY_SECONDS)
                else:
                    retry_seconds = _MIN_RETRY_SECONDS
                if pause:
                    await self._clock.sleep(pause)
                await wait_event(self._wakeup, self._clock, seconds)

    async def _run_pass(self) -> float | None:
        self._wakeup.clear()
        self._next_pass, now = asyncio.Event(), self._clock.monotonic()
        if is_resync := now >= self._next_resync or bool(self.error):
            self._next_resync = now + self._resync_seconds
        try:
            seconds = await self._reconcile(is_resync)
        except Exception as error:  # noqa: BLE001 - a bug must not stop the supervision of tasks
            self._failures.add(error)
            return None
        else:
            self._failures.clear()
            remaining = max(0.0, self._next_resync - self._clock.monotonic())
            return None if seconds is None else min(seconds, remaining)
        finally:
            self._current_pass.set()
            self._current_pass = self._next_pass
