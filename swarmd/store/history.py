"""The recent transactions from which a watch can resume.

They are rarely read, so they are kept compressed. As objects, a full history would nearly double
the memory of a small cluster's manager.
"""

import marshal
import zlib
from collections import deque
from dataclasses import dataclass
from typing import Any, Final, Self

from swarmd.errors import SwarmError
from swarmd.store.events import AnyChange, Updated
from swarmd.store.watch import Transaction

MAX_HISTORY_CHANGES: Final = 10_000
MAX_HISTORY_BYTES: Final = 32 << 20  # of the written objects, before compression


class History:
    """Recent transactions, limited by their number of changes and total size."""

    def __init__(self, version: int = 0) -> None:
        self.start = version  # every transaction after this one is kept
        self._entries: deque[_Entry] = deque()
        self._changes = 0
        self._bytes = 0

    def add(self, transaction: Transaction) -> None:
        self._entries.append(entry := _Entry.pack(transaction))
        self._adjust_totals(entry, 1)
        while self._changes > MAX_HISTORY_CHANGES or self._bytes > MAX_HISTORY_BYTES:
            oldest = self._entries.popleft()
            self._adjust_totals(oldest, -1)
            self.start = oldest.version

    def since(self, version: int, latest: int) -> list[Transaction]:
        """Return the transactions after `version`, or raise SwarmError if they are unavailable."""
        if version > latest:
            message = "versions are out of order"  # the same message as SwarmKit
            raise SwarmError(message)
        if version < self.start:
            message = (
                f"the changes since version {version} are no longer kept: read the store again"
            )
            raise SwarmError(message)
        return [entry.unpack() for entry in self._entries if entry.version > version]

    def _adjust_totals(self, entry: "_Entry", sign: int) -> None:
        self._changes += sign * len(entry.actions)
        self._bytes += sign * entry.size


@dataclass(frozen=True, slots=True)
class _Entry:
    """A compressed transaction. The first three fields have one item for each event."""

    actions: tuple[type[Any], ...]
    kinds: tuple[type[Any], ...]
    data: bytes
    version: int
    size: int
    time: float

    @classmethod
    def pack(cls, transaction: Transaction) -> Self:
        events = transaction.events
        return cls(
            tuple(map(type, events)),
            tuple(type(event.object) for event in events),
            zlib.compress(marshal.dumps(list(map(_serialize, events))), level=1),
            transaction.version,
            transaction.size,
            transaction.time,
        )

    def unpack(self) -> Transaction:
        items = marshal.loads(zlib.decompress(self.data))  # noqa: S302 - written by this process
        events = list(map(_parse, self.actions, self.kinds, items))
        return Transaction(self.version, events, self.size, self.time)


def _serialize(event: AnyChange) -> tuple[Any, ...]:
    if isinstance(event, Updated):
        return event.object.SerializeToString(), event.old.SerializeToString(), event.reason
    return (event.object.SerializeToString(),)


def _parse(action: type[AnyChange], kind: type[Any], item: tuple[Any, ...]) -> AnyChange:
    return action(*(kind.FromString(part) if isinstance(part, bytes) else part for part in item))
