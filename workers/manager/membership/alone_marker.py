"""Record on disk whether this node is the only one in its cluster.

The agent of such a node starts all of its tasks after a reboot, even if the manager cannot start.
"""

import asyncio
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.state.state_dir import fsync_path
from swarmd.store import Select, Store, Watcher

log = get_logger(__name__)
_RETRY_SECONDS: Final = 5.0


class AloneMarker:
    """A component that creates or deletes the marker file as nodes join and leave."""

    def __init__(self, store: Store, path: Path, clock: Clock) -> None:
        self._store = store
        self._path = path
        self._clock = clock

    async def run(self) -> None:
        await self._store.follow(self._follow, Select(api.Node))

    async def _follow(self, watcher: Watcher) -> None:
        recorded = None
        while True:
            is_alone = len(self._store.view().nodes) == 1
            if is_alone == recorded:
                await watcher.next()
                continue
            try:
                await asyncio.to_thread(self._record, is_alone=is_alone)
                recorded = is_alone
            except OSError as error:
                log.debug("cannot update a file", extra=fields(file=self._path, reason=error))
                await self._clock.sleep(_RETRY_SECONDS)

    def _record(self, *, is_alone: bool) -> None:
        if is_alone != self._path.exists():
            self._path.touch() if is_alone else self._path.unlink()
            fsync_path(self._path.parent)
