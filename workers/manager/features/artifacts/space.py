"""Free disk space for uploads, and by deleting them.

The node's agent decides the order. It deletes releases and images first, and calls FreeUploads only
if that is not enough. The leader records each deletion beforehand.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import DiscardUploadRequest, SpaceRequest
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactRetentionStub
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rpc.channel import dial_control
from swarmd.rpc.errors import from_rpc_error
from swarmd.rpc.node_calls import call_node
from swarmd.rules.releases import artifact_sources, artifacts
from swarmd.store import Committed, Select, Store, Updated, Watcher
from swarmd.system.files.disk_space import RESERVED_BYTES, DiskSpace, Room
from workers.manager.features.artifacts import retention

log = get_logger(__name__)
MIN_AGE_SECONDS: Final = 3600.0  # a client uploads before it creates the service
_CALL_SECONDS: Final = 120.0


class UploadSpace:
    """The space of this manager's uploads. Its calls use `control`, which leads to the leader."""

    def __init__(
        self, directory: Path, store: Store, clock: Clock, *, node_id: str, control: Path
    ) -> None:
        self.directory = directory
        self._store = store
        self._clock = clock
        self._node_id = node_id
        self._control = control
        self._held_until: dict[str, float] = {}

    def hold(self, digest: str) -> None:
        """Keep an upload that a client is about to deploy, until a service has it."""
        now = self._clock.monotonic()
        self._held_until = {key: end for key, end in self._held_until.items() if end > now}
        self._held_until[digest] = now + MIN_AGE_SECONDS

    async def run(self) -> None:
        """End the holds of deployed uploads until cancelled."""
        select = Select(api.Service, where=lambda _: bool(self._held_until))
        await self._store.follow(self._end_holds, select)

    async def _end_holds(self, watcher: Watcher) -> None:
        async for events in watcher:
            services = [event.object for event in events if not isinstance(event, Committed)]
            for service in services + [event.old for event in events if isinstance(event, Updated)]:
                if release := artifacts.of_service(service.spec):
                    self._held_until.pop(release.source.digest, None)

    async def make_room(self, size: int) -> None:
        """Have the agent free space for `size` more bytes, as far as necessary and possible."""
        try:
            space = await asyncio.to_thread(DiskSpace.of, self.directory)
            if space.lacks(space.target + Room(size)):
                request = SpaceRequest(bytes=size).SerializeToString()
                async with self._connect() as channel:
                    await call_node(
                        channel,
                        self._node_id,
                        artifacts.MAKE_ROOM,
                        request,
                        timeout_seconds=_CALL_SECONDS,
                    )
        except (SwarmError, OSError) as error:
            log.warning("cannot free disk space for an upload", extra=fields(reason=error))

    async def free(self, size: int) -> None:
        """Delete old uploads so that `size` more bytes fit. Delete none if that cannot succeed."""
        tx = self._store.view()
        essential = await retention.essential_digests(tx)
        retained = {upload.digest for upload in await retention.find_uploads(tx)}
        working = retained & await retention.working_digests(tx)
        spare = {
            digest: length
            for digest, length in (await asyncio.to_thread(self._list_by_age)).items()
            if digest not in essential and not self._is_held(digest)
        }
        space = await asyncio.to_thread(DiskSpace.of, self.directory)
        gaps = (size + goal - space.free.bytes for goal in (space.target.bytes, RESERVED_BYTES))
        missing = next((gap for gap in gaps if gap <= sum(spare.values())), 0)
        for digest in sorted(spare, key=lambda key: (key in retained, key in working)):
            if missing > 0 and await self._discard(digest):
                missing -= spare[digest]

    async def _discard(self, digest: str) -> bool:
        async with self._connect() as channel:
            stub: Any = ArtifactRetentionStub(channel)
            request = DiscardUploadRequest(digest=digest)
            response = await stub.DiscardUpload(request, timeout=_CALL_SECONDS)
        if not response.discarded or self._is_held(digest):
            return False
        await asyncio.to_thread((self.directory / digest).unlink, missing_ok=True)
        log.info("deleted an old upload to free disk space", extra=fields(digest=digest))
        return True

    def _is_held(self, digest: str) -> bool:
        return digest in self._held_until and self._held_until[digest] > self._clock.monotonic()

    def _list_by_age(self) -> dict[str, int]:
        """Return the size of each upload, starting with the least recently deployed. Blocks."""
        files = []
        for path in self.directory.glob("*"):
            with contextlib.suppress(FileNotFoundError):
                if artifact_sources.DIGEST.fullmatch(path.name):
                    info = path.stat()
                    files.append((info.st_mtime, path.name, info.st_size))
        return {digest: size for _, digest, size in sorted(files)}

    @contextlib.asynccontextmanager
    async def _connect(self) -> AsyncIterator[aio.Channel]:
        try:
            async with await dial_control(self._control) as channel:
                yield channel
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error
