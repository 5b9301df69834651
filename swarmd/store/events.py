"""Watch events. A transaction's events are delivered together, followed by `Committed`."""

from dataclasses import dataclass, field
from typing import Any, Final, Generic

from swarmd.store.tables import M


@dataclass(frozen=True, slots=True)
class Created(Generic[M]):
    object: M


@dataclass(frozen=True, slots=True)
class Updated(Generic[M]):
    """An update, with the previous object and the reason supplied by the writer.

    The reason is delivered to watchers but not stored.
    """

    object: M
    old: M
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Deleted(Generic[M]):
    """A deletion, with the last state of the object."""

    object: M


@dataclass(frozen=True, slots=True)
class Committed:
    """The end of a transaction's events."""

    version: int
    time: float = field(default=0.0, compare=False)
    """The Unix time at which this manager applied the transaction."""


Change = Created[M] | Updated[M] | Deleted[M]
AnyChange = Created[Any] | Updated[Any] | Deleted[Any]
Event = Created[Any] | Updated[Any] | Deleted[Any] | Committed
CHANGES: Final[frozenset[type]] = frozenset({Created, Updated, Deleted})
