"""The uploads on this manager's disk. They are not part of the store and are not replicated."""

import asyncio
import contextlib
import os
from pathlib import Path
from typing import Final

from swarmd.api import tasks
from swarmd.api.releases import artifact_sources, artifacts
from swarmd.clock import Clock, iter_cooperatively
from swarmd.errors import InvalidArgumentError
from swarmd.logs import fields, get_logger
from swarmd.store import Store
from workers.manager.artifacts.retention import retained_names

log = get_logger(__name__)
POLL_SECONDS: Final = 600.0
MIN_AGE_SECONDS: Final = 3600.0  # a client uploads before it creates the service


class Uploads:
    """The directory of uploads, and the component that deletes unused ones."""

    def __init__(self, directory: Path, store: Store, clock: Clock) -> None:
        self.directory = directory
        self._store = store
        self._clock = clock

    def path(self, digest: str) -> Path:
        """Return the file of an upload, which may not exist."""
        if not artifact_sources.DIGEST.fullmatch(digest):
            raise InvalidArgumentError("digest: must be 64 lowercase hexadecimal digits")
        return self.directory / digest

    def renew(self, digest: str) -> bool:
        """Return whether the upload exists, and keep it for at least another MIN_AGE_SECONDS."""
        try:
            os.utime(self.path(digest))
        except FileNotFoundError:
            return False
        return True

    async def run(self) -> None:
        """Delete unused uploads until cancelled."""
        while True:
            await self._clock.sleep(POLL_SECONDS)
            await self.collect()

    async def collect(self) -> None:
        """Delete the old files that neither a retained revision nor a current task refers to."""
        if not (paths := await asyncio.to_thread(lambda: list(self.directory.glob("*")))):
            return
        tx = self._store.view()
        needed = await retained_names(tx)
        async for task in iter_cooperatively(tx.tasks.find()):
            if tasks.is_wanted_job(task) and (release := artifacts.of_task(task)):
                needed.add(release.source.digest)
        for path in paths:
            if path.name not in needed:
                await asyncio.to_thread(self._delete_if_old, path)

    def _delete_if_old(self, path: Path) -> None:
        try:
            with contextlib.suppress(FileNotFoundError):
                if self._clock.now() - path.stat().st_mtime > MIN_AGE_SECONDS:
                    path.unlink()
                    log.info("deleted an unused upload", extra=fields(file=path))
        except OSError as error:
            log.warning("cannot delete an upload", extra=fields(file=path, reason=error))
