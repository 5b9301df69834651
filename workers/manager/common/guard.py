"""Containment of exceptions, so that one stored object cannot stop a manager or block a queue.

    with self._guard:                 # report an exception and continue with the next object
        self._plan(service)
    await self._guard.batch(changes)  # the same for each change
    await self._guard.follow(...)     # the same for each filter; retry skipped objects later

`supervise` restarts a component after any other exception. Every new leader would fail on the same
object, so exiting would only remove the API that the operator needs to delete it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Final, NoReturn, TypeVar

from swarmd.common.concurrency import OwnedTasks
from swarmd.errors import InvalidArgumentError, SwarmError, TooLargeError
from swarmd.store import Select, Store, Watcher, WriteTx
from swarmd.store.faults import SHOWN_SECONDS

T = TypeVar("T")
FIRST_RETRY_SECONDS: Final = 5.0
_MAX_RETRY_SECONDS: Final = SHOWN_SECONDS / 2
_MIN_RESTART_SECONDS: Final = 0.1
_MAX_RESTART_SECONDS: Final = 10.0


class SkippedError(SwarmError):
    """A change failed because of its content, which has been reported. Do not retry it."""


class _RetryError(Exception):
    """Ends a watch so that the component reads the store again."""


def is_fault(error: BaseException) -> bool:
    """Return whether the cause is an object's content or a bug, and not the state of the store."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_fault, error.exceptions))
    if isinstance(error, SwarmError):
        return isinstance(error, InvalidArgumentError | TooLargeError)
    return isinstance(error, Exception) and not isinstance(error, MemoryError)


class Guard:
    """The containment of one component. As a context manager, it reports and suppresses faults."""

    def __init__(self, component: str, store: Store) -> None:
        self._component = component
        self._store = store
        self._watcher: Watcher | None = None
        self._retries = OwnedTasks()
        self._retry_seconds = FIRST_RETRY_SECONDS

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        return error is not None and self._contain(error)

    def _contain(self, error: BaseException) -> bool:
        """Report the error if it is a fault, and return whether it is."""
        if not is_fault(error):
            return False
        self.report(error)
        return True

    def report(self, error: BaseException) -> None:
        """Report a fault, and schedule another attempt at the skipped work."""
        if self._store.faults.report(self._component, error):
            self._retry_seconds = FIRST_RETRY_SECONDS
        if self._watcher is not None and not self._retries:
            _ = self._retries.start(self._retry_later(self._watcher))

    def test(self, predicate: Callable[[T], object], value: T) -> bool:
        """Return the result of a predicate, or False after a fault."""
        with self:
            return bool(predicate(value))
        return False

    def select(self, select: Select[Any]) -> Select[Any]:
        """Return a selector that skips the events on which its filter fails."""
        return replace(select, skips_error=self._contain)

    async def batch(self, changes: Sequence[Callable[[WriteTx], T]]) -> list[T | SwarmError]:
        """Commit changes like `Store.batch`. The result of a faulty one is a SkippedError."""
        return await self._store.batch([partial(self._apply, change) for change in changes])

    def _apply(self, change: Callable[[WriteTx], T], tx: WriteTx) -> T:
        try:
            return change(tx)
        except SwarmError:
            raise
        except Exception as error:
            self.report(error)
            raise SkippedError(str(error)) from error

    async def follow(
        self, body: Callable[[Watcher], Awaitable[None]], *selects: Select[Any]
    ) -> NoReturn:
        """Run `body` like `Store.follow`, and start it again some time after a fault.

        The cause may have been another object, or state in memory that `body` then rebuilds.
        """
        await self._store.follow(partial(self._watch, body), *map(self.select, selects))

    async def _watch(self, body: Callable[[Watcher], Awaitable[None]], watcher: Watcher) -> None:
        self._watcher = watcher
        try:
            await body(watcher)
        except _RetryError:
            self._retry_seconds = min(2 * self._retry_seconds, _MAX_RETRY_SECONDS)
        finally:
            self._watcher = None
            await self._retries.close()

    async def _retry_later(self, watcher: Watcher) -> None:
        await self._store.clock.sleep(self._retry_seconds)
        watcher.fail(_RetryError())


async def supervise(name: str, run: Callable[[], Coroutine[Any, Any, None]], store: Store) -> None:
    """Run a component until cancelled, and restart it after a fault."""
    supervisor, seconds = asyncio.current_task(), _MIN_RESTART_SECONDS
    assert supervisor is not None
    while True:
        try:
            # In its own task, so that its task groups cannot hide the cancellation of this one.
            async with OwnedTasks() as owned:
                return await owned.start(run(), name=name)
        except Exception as error:
            if supervisor.cancelling() or not is_fault(error):
                raise
            cause: BaseException = error
            while isinstance(cause, BaseExceptionGroup):
                cause = cause.exceptions[0]
            if store.faults.report(name, cause):
                seconds = _MIN_RESTART_SECONDS
        await store.clock.sleep(seconds)
        seconds = min(2 * seconds, _MAX_RESTART_SECONDS)
