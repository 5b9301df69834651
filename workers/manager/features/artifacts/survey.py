"""Find out which managers have which uploads."""

import asyncio
from collections.abc import Sequence
from typing import Final

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import UploadCopy, UploadStatus
from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned
from swarmd.errors import SwarmError
from swarmd.store import Store
from workers.manager.features.artifacts.peers import Peers
from workers.manager.features.artifacts.retention import find_current_uploads
from workers.manager.features.artifacts.uploads import Uploads

_POLL_SECONDS: Final = 20.0
_GRACE_SECONDS: Final = 60.0  # enough for a manager to restart, and for most transfers


class Survey:
    """A query of all managers. As a leader component, it tracks uploads that lack copies."""

    def __init__(self, uploads: Uploads, peers: Peers, store: Store, clock: Clock) -> None:
        self._uploads = uploads
        self._peers = peers
        self._store = store
        self._clock = clock
        self._incomplete_since: dict[str, float] = {}
        self.at_risk: Sequence[UploadStatus] = ()
        """The uploads of current specs that cannot be copied, or have lacked a copy for a while."""

    async def add_copies(self, statuses: Sequence[UploadStatus]) -> None:
        """Ask every manager for its copies, and add the results to the statuses."""
        if not (digests := [status.digest for status in statuses]):
            return
        own_id = self._peers.own_id
        managers = [self._store.view().nodes.get(own_id) or api.Node(id=own_id)]
        managers += self._peers.find()
        results = await asyncio.gather(*(self._ask(manager, digests) for manager in managers))
        for manager, copies in zip(managers, results, strict=True):
            for status, copy in zip(statuses, copies, strict=True):
                copy.node_id, copy.hostname = manager.id, manager.description.hostname
                status.copies.append(copy)

    async def _ask(self, manager: api.Node, digests: Sequence[str]) -> Sequence[UploadCopy]:
        if manager.id == self._peers.own_id:
            return await asyncio.to_thread(self._uploads.describe, digests)
        try:
            return await self._peers.list_copies(manager.manager_status.addr, digests)
        except SwarmError as error:
            return [UploadCopy(state=UploadCopy.UNREACHABLE, problem=str(error)) for _ in digests]

    async def run(self) -> None:
        """Update `at_risk` until cancelled."""
        self._incomplete_since, self.at_risk = {}, ()
        while True:
            await sleep_aligned(self._clock, _POLL_SECONDS)
            await self.refresh()

    async def refresh(self) -> None:
        """Update `at_risk` once."""
        statuses = await find_current_uploads(self._store.view())
        await self.add_copies(statuses)
        incomplete = [
            status
            for status in statuses
            if any(copy.state != UploadCopy.STORED for copy in status.copies)
        ]
        now = self._clock.monotonic()
        self._incomplete_since = {
            status.digest: self._incomplete_since.get(status.digest, now) for status in incomplete
        }
        self.at_risk = [
            status
            for status in incomplete
            if _cannot_recover(status)
            or now - self._incomplete_since[status.digest] >= _GRACE_SECONDS
        ]


def _cannot_recover(status: UploadStatus) -> bool:
    """Return whether no manager has the upload, or one has failed to store it."""
    missing = [copy for copy in status.copies if copy.state == UploadCopy.MISSING]
    return len(missing) == len(status.copies) or any(copy.problem for copy in missing)
