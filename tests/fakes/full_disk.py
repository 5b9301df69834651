"""A store backend whose disk can be filled."""

from collections.abc import Sequence

from swarmd.errors import ResourceExhaustedError
from swarmd.store import MemoryBackend, Row


class FullDisk(MemoryBackend):
    """A backend that rejects commits while `full` is set."""

    full = False

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        if self.full:
            raise ResourceExhaustedError("the disk is full")
        await super().commit(version, rows)
