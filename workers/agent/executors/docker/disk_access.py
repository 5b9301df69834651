"""Access to task directories that neither fails nor stalls a task if the disk does."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeVar

from swarmd.clock import Clock
from swarmd.logs import fields, get_logger

log = get_logger(__name__)
_T = TypeVar("_T")

_STALL_SECONDS: Final = 2.0
_RETRY_SECONDS: Final = 2.0


class DiskAccess:
    """A thread that runs file operations in order, and retries failed writes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pool = ThreadPoolExecutor(1, thread_name_prefix="docker-disk")
        self._overdue: asyncio.Future[Any] | None = None
        self._unsaved: dict[tuple[str, str], Callable[[], None]] = {}
        self._has_unsaved = asyncio.Event()

    async def run(self) -> None:
        """Retry failed writes until cancelled."""
        while True:
            await self._has_unsaved.wait()
            await self._clock.sleep(_RETRY_SECONDS)
            for key in list(self._unsaved):
                if not self._is_stalled:
                    await self._save(key)
            if not self._unsaved:
                self._has_unsaved.clear()

    async def call(self, operation: Callable[[], _T]) -> _T | None:
        """Return the result, or None if the disk fails. On a stalled disk, it runs later."""
        loop = asyncio.get_running_loop()
        future = loop.run_in_executor(self._pool, _none_on_error, operation)
        if not self._is_stalled:
            await asyncio.wait([future], timeout=_STALL_SECONDS)
            if not future.done():
                self._overdue = future
        return future.result() if future.done() else None

    async def write(self, task_id: str, name: str, operation: Callable[[], None]) -> None:
        """Write one of a task's files. If that fails, retry until the task is forgotten."""
        self._unsaved[task_id, name] = operation
        if not await self._save((task_id, name)):
            log.warning(
                "cannot write a task's file; retrying", extra=fields(task=task_id, file=name)
            )
            self._has_unsaved.set()

    def forget(self, task_id: str) -> None:
        """Stop retrying a task's writes."""
        self._unsaved = {key: write for key, write in self._unsaved.items() if key[0] != task_id}

    @property
    def _is_stalled(self) -> bool:
        return self._overdue is not None and not self._overdue.done()

    async def _save(self, key: tuple[str, str]) -> bool:
        operation = self._unsaved.get(key)
        if operation is not None and not await self.call(partial(_confirm, operation)):
            return False
        if self._unsaved.get(key) is operation:
            self._unsaved.pop(key, None)
        return True


def _confirm(operation: Callable[[], None]) -> bool:
    operation()
    return True


def _none_on_error(operation: Callable[[], _T]) -> _T | None:
    try:
        return operation()
    except OSError as error:
        log.debug("file operation failed", extra=fields(reason=error))
        return None
