"""An in-memory backend for tests, simulations and benchmarks."""

import asyncio
from collections.abc import Sequence

from swarmd.store.backend import AlwaysHeld, Lease, Row, SingleWriterMixin, Snapshot


class MemoryBackend(SingleWriterMixin):
    """A backend that keeps rows in a dict. A new store can reopen it and read them."""

    location = "memory"

    def __init__(self) -> None:
        self.lease: Lease = AlwaysHeld()
        self.version = 0
        self.rows: dict[tuple[str, str], Row] = {}

    async def load(self) -> Snapshot:
        return Snapshot(self.version, list(self.rows.values()))

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        await asyncio.sleep(0)  # let other tasks run during the commit, as real backends do
        for row in rows:
            if row.data is None:
                self.rows.pop((row.kind, row.id), None)
            else:
                self.rows[row.kind, row.id] = row
        self.version = version

    async def close(self) -> None:
        """Do nothing, so that the rows remain available."""
