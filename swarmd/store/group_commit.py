"""Group commit: changes from several callers share one backend write."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Generic, TypeVar

from swarmd import api
from swarmd.api import times
from swarmd.errors import SwarmError
from swarmd.store.quota import QuotaUsage
from swarmd.store.tables import Table
from swarmd.store.transaction import MAX_BYTES, WriteTx
from swarmd.store.watch import Transaction

T = TypeVar("T")
MAX_CHANGES: Final = 200  # per commit; the same as SwarmKit's transaction limit
FULL_BYTES: Final = MAX_BYTES * 3 // 4  # a group of this size accepts no more changes


@dataclass(frozen=True, slots=True)
class Failure:
    """The outcome of a change that raised an exception."""

    error: Exception


@dataclass(slots=True, eq=False)
class WriteRequest(Generic[T]):
    """One call to `Store.update` or `Store.batch`, with an outcome for each change."""

    changes: Sequence[Callable[[WriteTx], T]]
    future: asyncio.Future[None]
    outcomes: list[T | Failure] = field(default_factory=list)
    next_index: int = 0  # the first change that has not run yet

    def add_outcomes(self, outcomes: list[T | Failure]) -> None:
        self.outcomes += outcomes
        if len(self.outcomes) == len(self.changes) and not self.future.done():
            self.future.set_result(None)

    def reject_remaining(self, error: SwarmError) -> None:
        """Fail all changes that have no outcome yet."""
        self.add_outcomes([Failure(error)] * (len(self.changes) - len(self.outcomes)))

    def fail(self, error: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class CommitGroup:
    """The transactions of one backend commit."""

    def __init__(
        self, tables: dict[str, Table[Any]], version: int, now: float, quota_usage: QuotaUsage
    ) -> None:
        self.tx = WriteTx(tables, api.Meta(updated_at=times.timestamp(now)), quota_usage)
        self.version = version
        self._now = now
        self.transactions: list[Transaction] = []
        self._results: list[tuple[WriteRequest[Any], list[Any]]] = []
        self._change_count = 0

    @property
    def full(self) -> bool:
        count = max(self._change_count, self.tx.writes)
        return count >= MAX_CHANGES or self.tx.size >= FULL_BYTES

    def add(self, request: WriteRequest[Any]) -> None:
        """Run a request's changes as one transaction, stopping early if the group is full."""
        outcomes: list[Any] = []
        size = self.tx.size
        self.tx.begin(self.version + 1)
        while request.next_index < len(request.changes) and not self.full:
            outcomes.append(self._run_change(request.changes[request.next_index]))
            request.next_index += 1
        self._results.append((request, outcomes))
        if self.tx.events:
            self.version += 1
            size = self.tx.size - size
            self.transactions.append(Transaction(self.version, self.tx.events, size, self._now))

    def _run_change(self, change: Callable[[WriteTx], Any]) -> Any:
        self._change_count += 1
        try:
            return self.tx.run(change)
        except Exception as error:  # noqa: BLE001 - re-raised in the change's caller
            return Failure(error)

    def complete(self) -> None:
        for request, outcomes in self._results:
            request.add_outcomes(outcomes)

    def fail(self, error: Exception) -> None:
        """Fail all changes, including those that raised: they may have read uncommitted data."""
        for request, outcomes in self._results:
            request.add_outcomes([Failure(error)] * len(outcomes))
