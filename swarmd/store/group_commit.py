"""Changes that go to the backend in one commit; each call gets the outcomes of its own."""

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
MAX_CHANGES: Final = 200  # SwarmKit's limit of a transaction; the limit of one commit here
FULL_BYTES: Final = MAX_BYTES * 3 // 4  # no more changes join a group of this size


@dataclass(frozen=True, slots=True)
class Failure:
    """The outcome of a change that raised."""

    error: Exception


@dataclass(slots=True, eq=False)
class WriteRequest(Generic[T]):
    """One call of update or batch, with an outcome for each of its changes."""

    changes: Sequence[Callable[[WriteTx], T]]
    future: asyncio.Future[None]
    outcomes: list[T | Failure] = field(default_factory=list)
    next_index: int = 0  # how many of the changes were run

    def add_outcomes(self, outcomes: list[T | Failure]) -> None:
        self.outcomes += outcomes
        if len(self.outcomes) == len(self.changes) and not self.future.done():
            self.future.set_result(None)

    def reject_remaining(self, error: SwarmError) -> None:
        """What is not done by now will not be."""
        self.add_outcomes([Failure(error)] * (len(self.changes) - len(self.outcomes)))

    def fail(self, error: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(error)


class CommitGroup:
    """Changes that go to the backend in one commit."""

    def __init__(
        self, tables: dict[str, Table[Any]], version: int, now: float, room: QuotaUsage
    ) -> None:
        self.tx = WriteTx(tables, api.Meta(updated_at=times.timestamp(now)), room)
        self.version = version
        self._now = now
        self.transactions: list[Transaction] = []
        self._settled: list[tuple[WriteRequest[Any], list[Any]]] = []
        self._run = 0

    @property
    def full(self) -> bool:
        most = max(self._run, self.tx.writes)
        return most >= MAX_CHANGES or self.tx.size >= FULL_BYTES

    def add(self, call: WriteRequest[Any]) -> None:
        """Run its changes, as one transaction, until it has no more or the group is full."""
        outcomes: list[Any] = []
        size = self.tx.size
        self.tx.begin(self.version + 1)
        while call.next_index < len(call.changes) and not self.full:
            outcomes.append(self._outcome(call.changes[call.next_index]))
            call.next_index += 1
        self._settled.append((call, outcomes))
        if self.tx.events:
            self.version += 1
            size = self.tx.size - size
            self.transactions.append(Transaction(self.version, self.tx.events, size, self._now))

    def _outcome(self, change: Callable[[WriteTx], Any]) -> Any:
        self._run += 1
        try:
            return self.tx.run(change)
        except Exception as error:  # noqa: BLE001  it is raised where the change came from
            return Failure(error)

    def complete(self) -> None:
        for call, outcomes in self._settled:
            call.add_outcomes(outcomes)

    def fail(self, error: Exception) -> None:
        """Fail every change, also one that raised: it may have seen changes that are lost now."""
        for call, outcomes in self._settled:
            call.add_outcomes([Failure(error)] * len(outcomes))
