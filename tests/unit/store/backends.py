"""Backends that fail, block or crash on demand."""

import asyncio
from collections.abc import Sequence

from swarmd.errors import UnavailableError
from swarmd.store import MemoryBackend, Row
from swarmd.store.backend import AlwaysHeld


class FailingBackend(MemoryBackend):
    """A backend whose commits fail while `failing` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.failing = False

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        await asyncio.sleep(0)
        if self.failing:
            message = "the disk is on fire"
            raise UnavailableError(message)
        await super().commit(version, rows)


class GatedBackend(MemoryBackend):
    """A backend whose commits block until `open` is set. It records each commit's size."""

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.commit_started = asyncio.Event()
        self.sizes: list[int] = []

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        self.commit_started.set()
        await self.open.wait()
        self.sizes.append(len(rows))
        await super().commit(version, rows)


class LosableLease(AlwaysHeld):
    """A lease that tests can revoke by clearing `is_held`."""

    is_held = True

    @property
    def held(self) -> bool:
        return self.is_held

    def step_down(self) -> None:
        self.is_held = False


class PowerCutError(Exception):
    """A simulated power loss. It is not a SwarmError, because no handler would run."""


class CrashingBackend(MemoryBackend):
    """A backend that accepts a fixed number of commits and loses all later ones."""

    def __init__(self, commits: int) -> None:
        super().__init__()
        self.commits_left = commits

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        await asyncio.sleep(0)
        if self.commits_left == 0:
            raise PowerCutError
        self.commits_left -= 1
        await super().commit(version, rows)
