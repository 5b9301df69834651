"""Delete what only old revisions need if a file system is short of space or inodes.

The leader decides what can be deleted, so nothing is deleted without one. No task waits for that
decision unless it has already run out of space.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeVar

from swarmd.common.clock import Clock
from swarmd.common.concurrency import background
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.features.artifacts.limits import ArtifactError, NoSpaceError
from swarmd.system.files.disk_space import RESERVED, DiskSpace, Room

log = get_logger(__name__)
_SAMPLE_SECONDS: Final = 0.1
_PAUSE_SECONDS: Final = 60.0
_MAX_RETRIES: Final = 8  # Each one frees another eighth of a small disk.
_MIN_GAIN: Final = Room(1 << 20, 100)
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class Shortage:
    """A file system that must have room for `needed` in addition to its target."""

    directory: Path
    needed: Room

    async def persists(self) -> bool:
        space = await asyncio.to_thread(DiskSpace.of, self.directory)
        return bool(space.lacks(space.target + self.needed))

    async def affects(self, directories: Sequence[Path]) -> bool:
        """Return whether one of the directories is on this file system."""
        device = (await asyncio.to_thread(self.directory.stat)).st_dev
        return any(space.device == device for space in (await _measure(directories)).values())


@dataclass(frozen=True, slots=True)
class Source:
    """One kind of files that can be deleted."""

    directories: Callable[[], Sequence[Path]]
    free: Callable[[Shortage], Awaitable[None]]
    """Deletes the oldest ones while the shortage persists."""


class Reclaimer:
    """The component that frees space, from each of its `sources` in turn."""

    def __init__(self, clock: Clock) -> None:
        self.sources: Sequence[Source] = ()
        self._clock = clock
        self._lock = asyncio.Lock()
        self._requested: set[Path] = set()
        self._wakeup = asyncio.Event()
        self._paused_until: dict[Path, float] = {}

    def observe(self, directory: Path, space: DiskSpace) -> None:
        """Free space in the background if a measurement is below its target."""
        if space.lacks(space.target):
            self._requested.add(directory)
            self._wakeup.set()

    def resume(self) -> None:
        """End the pause after an unsuccessful attempt, because more may have become unused."""
        self._paused_until.clear()

    async def run(self) -> None:
        """Handle the observed shortages until cancelled."""
        while await self._wakeup.wait():
            self._wakeup.clear()
            while self._requested:
                directory, now = self._requested.pop(), self._clock.monotonic()
                if now >= self._paused_until.get(directory, -math.inf):
                    self._paused_until[directory] = now + _PAUSE_SECONDS
                    if await self._free(Shortage(directory, Room())):
                        self._paused_until.pop(directory, None)

    async def make_room(self, directory: Path, needed: Room) -> None:
        """Free space for a write, as far as possible."""
        # A deletion continues in its thread, so it must keep its locks if the caller is cancelled.
        await asyncio.shield(self._free(Shortage(directory, needed)))

    async def with_room(
        self,
        directories: Sequence[Path],
        write: Callable[[], Awaitable[_T]],
        undo: Callable[[], Awaitable[object]] | None = None,
    ) -> _T:
        """Free space during a write of unknown size, and repeat it if the space still ran out.

        `undo` deletes the files of a write that raised ArtifactError. The measurements also count
        as a NoSpaceError, because a setup command does not report why it failed.
        """
        self.resume()
        retries = _MAX_RETRIES
        while True:
            before, exhausted = await _measure(directories), set[str]()
            try:
                async with background(self._watch(directories, exhausted)):
                    return await write()
            except ArtifactError as error:
                at_failure = await self._sample(directories, exhausted)
                if undo is not None:
                    await undo()
                if isinstance(error, NoSpaceError) and not exhausted:
                    exhausted.add("space")
                spaces = before.items() if exhausted and retries else ()
                gains = [await self._enlarge(path, space.free, exhausted) for path, space in spaces]
                if not (any(gains) or (retries and await _was_relieved(before, at_failure))):
                    raise
            retries -= 1
            log.info("retrying after freeing disk space", extra=fields(path=directories[0]))

    async def _watch(self, directories: Sequence[Path], exhausted: set[str]) -> None:
        while True:
            await self._sample(directories, exhausted)
            await self._clock.sleep(_SAMPLE_SECONDS)

    async def _sample(
        self, directories: Sequence[Path], exhausted: set[str]
    ) -> dict[Path, DiskSpace]:
        spaces = await _measure(directories)
        for directory, space in spaces.items():
            self.observe(directory, space)
            exhausted.update(space.lacks(RESERVED))
        return spaces

    async def _enlarge(self, directory: Path, before: Room, exhausted: set[str]) -> bool:
        """Free more than a failed write had, and return whether that has succeeded."""
        left = (await asyncio.to_thread(DiskSpace.of, directory)).free  # It may keep a download.
        insufficient = Room(
            min(before.bytes, left.bytes) if "space" in exhausted else 0,
            min(before.inodes, left.inodes) if "inodes" in exhausted else 0,
        )
        await self.make_room(directory, insufficient)
        space = await asyncio.to_thread(DiskSpace.of, directory)
        return not space.lacks(insufficient + _MIN_GAIN)

    async def _free(self, shortage: Shortage) -> bool:
        """Return whether the shortage has ended. A source that fails protects the later ones."""
        async with self._lock:
            try:
                for source in self.sources:
                    if await shortage.persists() and await shortage.affects(source.directories()):
                        await source.free(shortage)
                return not await shortage.persists()
            except (SwarmError, OSError) as error:
                extra = fields(path=shortage.directory, reason=error)
                log.warning("cannot free disk space", extra=extra)
                return False


async def _was_relieved(before: dict[Path, DiskSpace], at_failure: dict[Path, DiskSpace]) -> bool:
    """Return whether a deletion during a failed write may have hidden that the space ran out."""
    return any(
        set(at_failure[path].lacks(now.target)) - set(now.lacks(before[path].free + _MIN_GAIN))
        for path, now in (await _measure(list(before.keys() & at_failure.keys()))).items()
    )


async def _measure(directories: Sequence[Path]) -> dict[Path, DiskSpace]:
    return await asyncio.to_thread(DiskSpace.of_each, *directories)
