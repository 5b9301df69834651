"""Copy this manager's uploads to the other managers.

Every manager sends the uploads that it has to every manager that lacks them, so copying needs no
leader and continues after the first holder is lost. A receiver accepts only one copy of an upload
at a time. Each receiver has its own loop, so a slow or dead one does not delay the others.
"""

import asyncio
from random import Random
from typing import Final

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import UploadCopy
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import AlreadyExistsError, SwarmError
from swarmd.store import Select, Store, Updated, Watcher
from swarmd.store.events import Change
from workers.manager.features.artifacts.peers import Peers
from workers.manager.features.artifacts.retention import find_uploads
from workers.manager.features.artifacts.uploads import Uploads

log = get_logger(__name__)
_NEW_SECONDS: Final = 900.0  # how long an upload is copied although no service uses it yet
_FIRST_COPY_SECONDS: Final = 2.0
_FIRST_RETRY_SECONDS: Final = 1.0
_MAX_RETRY_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 120.0  # finds copies that were deleted
_MAX_FAILURES: Final = 10  # in one attempt


class Copier:
    """The component that sends copies."""

    def __init__(
        self, uploads: Uploads, peers: Peers, store: Store, clock: Clock, rng: Random
    ) -> None:
        self._uploads = uploads
        self._peers = peers
        self._store = store
        self._clock = clock
        self._rng = rng
        self._new: dict[str, float] = {}  # the time of arrival by digest, oldest first
        self._wakeups: dict[str, asyncio.Event] = {}  # by the receiver's address
        self._copied: dict[str, asyncio.Event] = {}  # by digest, while a client waits

    def add(self, digest: str) -> None:
        """Start to copy an upload now, before any others."""
        now = self._clock.monotonic()
        self._new = {
            other: added
            for other, added in self._new.items()
            if other != digest and now - added < _NEW_SECONDS
        } | {digest: now}
        for wakeup in self._wakeups.values():
            wakeup.set()

    async def wait_for_copy(self, digest: str) -> None:
        """Wait briefly until another manager has the upload, which is enough for most uploads."""
        if self._wakeups:
            copied = self._copied.setdefault(digest, asyncio.Event())
            try:
                await wait_event(copied, self._clock, _FIRST_COPY_SECONDS)
            finally:
                self._copied.pop(digest, None)

    async def run(self) -> None:
        """Copy uploads until cancelled."""
        await self._store.follow(self._follow, Select(api.Node, where=_changes_managers))

    async def _follow(self, watcher: Watcher) -> None:
        """Keep one loop for each manager, and wake them all if a manager joins or returns."""
        loops: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            while True:
                addresses = {node.manager_status.addr for node in self._peers.find()}
                self._wakeups = {
                    address: self._wakeups.get(address) or asyncio.Event() for address in addresses
                }
                for address in loops.keys() - addresses:
                    loops.pop(address).cancel()
                for address, wakeup in self._wakeups.items():
                    wakeup.set()
                    if address not in loops:
                        loops[address] = group.create_task(self._supply(address, wakeup))
                await watcher.next()

    async def _supply(self, address: str, wakeup: asyncio.Event) -> None:
        backoff, logged = Backoff(_FIRST_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng), False
        while True:
            if wakeup.is_set():
                wakeup.clear()
                backoff.reset()
            try:
                is_complete, logged = await self._send_missing(address, wakeup), False
            except SwarmError as error:
                if not logged:
                    log.warning("cannot copy uploads", extra=fields(to=address, reason=error))
                is_complete, logged = False, True
            await wait_event(wakeup, self._clock, _POLL_SECONDS if is_complete else backoff.next())

    async def _send_missing(self, address: str, wakeup: asyncio.Event) -> bool:
        """Send the uploads that a manager lacks, and return whether it now has them all.

        One failure does not prevent the other copies, which may be smaller. It is raised last.
        """
        digests = await self._list_by_urgency()
        copies = await self._peers.list_copies(address, digests) if digests else ()
        is_complete, failures = True, list[SwarmError]()
        for digest, copy in zip(digests, copies, strict=True):
            try:
                if copy.state == UploadCopy.MISSING:
                    await self._peers.send(address, digest, self._uploads.read(digest))
                    log.info("copied an upload", extra=fields(digest=digest, to=address))
            except AlreadyExistsError:
                copy.state = UploadCopy.COPYING
            except SwarmError as error:
                failures.append(error)
                if len(failures) == _MAX_FAILURES:
                    break
                continue
            if copy.state == UploadCopy.COPYING:  # its sender may fail
                is_complete = False
            elif copied := self._copied.get(digest):
                copied.set()
            if copy.state == UploadCopy.MISSING and wakeup.is_set():
                return False  # a new upload may be more urgent
        if failures:
            raise failures[0]
        return is_complete

    async def _list_by_urgency(self) -> list[str]:
        """Return this manager's uploads that are new, then those in use, then those retained."""
        if not (stored := await asyncio.to_thread(self._uploads.list_stored)):
            return []
        now = self._clock.monotonic()
        new = [digest for digest, added in self._new.items() if now - added < _NEW_SECONDS]
        needed = [upload.digest for upload in await find_uploads(self._store.view())]
        for digest in needed:  # Otherwise, it would be sent again after its deletion for space.
            self._new.pop(digest, None)
        return [digest for digest in dict.fromkeys([*reversed(new), *needed]) if digest in stored]


def _changes_managers(event: Change[api.Node]) -> bool:
    node = event.object
    if isinstance(event, Updated):
        return (node.role, node.manager_status) != (event.old.role, event.old.manager_status)
    return node.role == api.NodeRole.MANAGER
