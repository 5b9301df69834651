"""The interface between the store and its persistent storage.

A backend stores opaque rows, which the store converts to and from objects. Its lease determines
which manager may write. A single manager always holds the lease.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import NamedTuple, Protocol

from swarmd.errors import CorruptStateError


class Row(NamedTuple):
    """A serialized object, with the version of the transaction that wrote it."""

    kind: str
    id: str
    version: int
    data: bytes | None  # None marks a deletion

    @property
    def associated_data(self) -> bytes:
        """The data that binds the row's ciphertext to this object and version."""
        return f"{self.kind}/{self.id}/{self.version}".encode()


class Snapshot(NamedTuple):
    """All rows as of one committed version."""

    version: int
    rows: Sequence[Row]


class Change(NamedTuple):
    """The rows that another manager committed, up to `version`."""

    version: int
    rows: Sequence[Row]


class CompactedError(Exception):
    """The next changes are no longer available, so the follower must reload the store."""


class Lease(Protocol):
    """The right to write, held by one manager at a time."""

    @property
    def held(self) -> bool:
        """Whether this manager currently holds the lease."""

    @property
    def lost(self) -> asyncio.Event:
        """An event that is set when the lease is lost. Each acquisition creates a new event."""

    def step_down(self) -> None:
        """Release the lease soon, and give other managers time to acquire it."""

    def hold(self) -> AbstractAsyncContextManager[None]:
        """Wait to acquire the lease, and release it at the end of the block."""


class AlwaysHeld:
    """The lease of a single manager."""

    def __init__(self) -> None:
        self._lost = asyncio.Event()

    @property
    def held(self) -> bool:
        return True

    @property
    def lost(self) -> asyncio.Event:
        return self._lost

    def step_down(self) -> None:
        """Do nothing, because there is no other manager."""

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        yield


class Backend(Protocol):
    """Persistent storage for one store, which makes one call at a time."""

    @property
    def location(self) -> str:
        """A short description of the storage for messages, such as a file path."""

    @property
    def lease(self) -> Lease:
        """The lease that the writer holds."""

    async def load(self) -> Snapshot:
        """Open the storage and read all rows. Raises CorruptStateError or CannotBootError."""

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        """Write the rows atomically and durably.

        On failure, write none of them and raise a SwarmError with recovery advice. A cancelled call
        may or may not have committed.
        """

    async def latest_version(self) -> int:
        """Return the version of the last transaction committed by any manager."""

    def follow(self) -> AsyncIterator[Change]:
        """Yield other managers' commits in order until cancelled. Raises CompactedError."""

    async def close(self) -> None:
        """Release any resources that `load` opened."""


class SingleWriterMixin:
    """Replication methods for a backend that no other manager writes to."""

    async def latest_version(self) -> int:
        return 0  # the store has already seen every commit

    async def follow(self) -> AsyncIterator[Change]:
        await asyncio.get_running_loop().create_future()
        yield Change(0, ())  # pragma: no cover - unreachable, but makes this a generator


def corrupt_store_error(location: str, reason: str) -> CorruptStateError:
    """Build the error for a corrupt store, with recovery advice."""
    message = (
        f"{location} is corrupt ({reason}) and was not modified: restore it from a copy or, to "
        "start with an empty store, move away all files whose names begin with its name"
    )
    return CorruptStateError(message)
