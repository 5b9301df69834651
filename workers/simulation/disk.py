"""Simulated persistent storage for the manager's store and the agents' task databases.

A manager can crash during any commit, either before the commit is durable or after it is durable
but before it is acknowledged. `Disk.crash_in` and `Disk.crash_is_durable` select the point.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final, Self

from swarmd.errors import ResourceExhaustedError, UnavailableError
from swarmd.state import task_file
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import Record
from swarmd.store import MemoryBackend, Row
from workers.agent.common.problems import Problems
from workers.agent.tasks.task_db import TaskDb
from workers.simulation.clock import SimulatedClock

_SLOW_COMMIT_SECONDS: Final = 0.3
_COMMIT_SECONDS: Final = 0.002
_AGENT_WRITE_SECONDS: Final = 0.002
_NO_FILE: Final = Path("no file")
Key = tuple[str, str]


@dataclass(slots=True)
class Disk:
    """The manager's disk and its injected faults."""

    rng: Random
    rows: dict[Key, Row] = field(default_factory=dict)
    version: int = 0
    last_written: frozenset[Key] = frozenset()
    """The objects in the latest commit, which a crash may have left unacknowledged."""
    commits: int = 0
    crash_in: int = 0
    """The number of commits until the manager crashes, or 0 for no crash."""
    crash_is_durable: bool = False
    free_commits: int | None = None
    """The number of commits that still fit on the disk, or None if there is no limit."""
    last_full_at: float = -math.inf
    """The simulated time of the last commit that did not fit."""
    slow: bool = False

    def commit_latency(self) -> float:
        limit = _SLOW_COMMIT_SECONDS if self.slow else _COMMIT_SECONDS
        return self.rng.uniform(0, limit)


class SimulatedBackend(MemoryBackend):
    """The store backend of one manager process. It rejects writes after a crash."""

    location = "the simulated disk"

    def __init__(self, disk: Disk, crash: Callable[[], None]) -> None:
        super().__init__()
        self._disk = disk
        self._crash = crash
        self.crashed = False
        self.rows = dict(disk.rows)
        self.version = disk.version

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        disk = self._disk
        await asyncio.sleep(disk.commit_latency())
        self._raise_if_crashed()
        if disk.free_commits == 0:
            disk.last_full_at = asyncio.get_running_loop().time()
            raise ResourceExhaustedError("the disk is full: free some space")
        if disk.free_commits is not None:
            disk.free_commits -= 1
        crashes = self._crashes_now()
        if not crashes or disk.crash_is_durable:
            self._write(version, rows)
        if crashes:
            self._crash()
        self._raise_if_crashed()

    def _crashes_now(self) -> bool:
        if self._disk.crash_in:
            self._disk.crash_in -= 1
            return not self._disk.crash_in
        return False

    def _write(self, version: int, rows: Sequence[Row]) -> None:
        disk = self._disk
        for row in rows:
            if row.data is None:
                disk.rows.pop((row.kind, row.id), None)
            else:
                disk.rows[row.kind, row.id] = row
        disk.version = version
        disk.last_written = frozenset((row.kind, row.id) for row in rows)
        disk.commits += 1

    def _raise_if_crashed(self) -> None:
        if self.crashed:
            raise UnavailableError("the manager has crashed")


@dataclass(slots=True)
class AgentDisk:
    """The persistent contents of an agent's task database."""

    tasks: dict[str, task_file.Row] = field(default_factory=dict)

    def records(self) -> list[Record]:
        return [row.parse() for row in self.tasks.values()]


class SimulatedTaskDb(TaskDb):
    """The real task database on a simulated disk. A crash loses pending writes."""

    def __init__(self, disk: AgentDisk, clock: SimulatedClock, rng: Random) -> None:
        super().__init__(StateDir(_NO_FILE), clock, Problems())
        self._disk = disk
        self._latency_rng = rng

    async def __aenter__(self) -> Self:
        self._rows, self.records = dict(self._disk.tasks), self._disk.records()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Exit without flushing, as a crash would."""

    async def _save(self, batch: task_file.Changes) -> None:
        await self._clock.sleep(self._latency_rng.uniform(0, _AGENT_WRITE_SECONDS))
        self._disk.tasks = task_file.apply(self._disk.tasks, batch)
