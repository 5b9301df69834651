"""The Artifacts service. Every manager serves it from its own disk and its copy of the store."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from random import Random
from typing import Any, Final

from swarmd.api import tasks
from swarmd.api.protos import artifacts_pb2 as pb
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsServicer
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError, PermissionDeniedError, SwarmError
from swarmd.features.artifacts import formats, limits
from swarmd.rpc.authorize import get_caller
from swarmd.rpc.forward import REPLICATION_POLL_SECONDS, REPLICATION_POLLS
from swarmd.rules.releases import artifact_sources, artifacts
from swarmd.store import Store
from workers.manager.features.artifacts.copier import Copier
from workers.manager.features.artifacts.peers import Peers
from workers.manager.features.artifacts.retention import find_uploads
from workers.manager.features.artifacts.survey import Survey
from workers.manager.features.artifacts.uploads import Uploads

_PROGRESS_SECONDS: Final = 0.5


class ArtifactsApi(ArtifactsServicer):
    """The Artifacts servicer. Files and URLs are read in threads, one chunk at a time."""

    def __init__(
        self,
        uploads: Uploads,
        peers: Peers,
        store: Store,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._uploads = uploads
        self._peers = peers
        self._store = store
        self._clock = clock
        self.copier = Copier(uploads, peers, store, clock, rng)
        self.survey = Survey(uploads, peers, store, clock)

    async def FindUpload(
        self, request: pb.FindUploadRequest, context: Any
    ) -> pb.FindUploadResponse:
        if exists := await asyncio.to_thread(self._uploads.renew, request.digest):
            self._uploads.space.hold(request.digest)
            self.copier.add(request.digest)  # the client is about to use it
        return pb.FindUploadResponse(exists=exists)

    async def Upload(
        self, request_iterator: AsyncIterator[pb.UploadRequest], context: Any
    ) -> pb.UploadResponse:
        first = await anext(request_iterator, pb.UploadRequest())
        await self._uploads.receive(first, request_iterator)
        self.copier.add(first.digest)
        if not first.is_copy:
            await self.copier.wait_for_copy(first.digest)
        return pb.UploadResponse()

    async def FreeUploads(self, request: pb.SpaceRequest, context: Any) -> pb.FreeUploadsResponse:
        try:
            await self._uploads.space.free(request.bytes)
        except OSError as error:
            raise limits.disk_error(error, self._uploads.directory) from error
        return pb.FreeUploadsResponse()

    async def ListCopies(
        self, request: pb.ListCopiesRequest, context: Any
    ) -> pb.ListCopiesResponse:
        copies = await asyncio.to_thread(self._uploads.describe, request.digests)
        return pb.ListCopiesResponse(copies=copies)

    async def ListUploads(
        self, request: pb.ListUploadsRequest, context: Any
    ) -> pb.ListUploadsResponse:
        statuses = await find_uploads(self._store.view())
        await self.survey.add_copies(statuses)
        return pb.ListUploadsResponse(uploads=statuses)

    async def ReadUpload(
        self, request: pb.ReadUploadRequest, context: Any
    ) -> AsyncIterator[pb.DownloadResponse]:
        sources = [self._uploads.read(request.digest)]
        if not request.local:
            addresses = (node.manager_status.addr for node in self._peers.find())
            sources += [self._peers.read(address, request.digest) for address in addresses]
        for chunks in sources:
            async with aclosing(chunks):
                try:
                    first = await anext(chunks, pb.DownloadResponse())
                except InvalidArgumentError:
                    raise
                except SwarmError:
                    continue
                yield first
                async for chunk in chunks:
                    yield chunk
                return
        raise NotFoundError("upload", request.digest[: artifacts.PREFIX_CHARS])

    async def Download(
        self, request: pb.DownloadRequest, context: Any
    ) -> AsyncIterator[pb.DownloadResponse]:
        node_id = get_caller(context).node_id
        task = self._store.view().tasks.get(request.task_id)
        if task is None or task.node_id != node_id or not tasks.is_wanted_job(task):
            raise PermissionDeniedError(
                f"permission denied: task {request.task_id[:64]} is not assigned to node {node_id}"
            )
        release = artifacts.of_task(task)
        if release is None or not release.source.is_upload:
            raise InvalidArgumentError(f"task {task.id} does not use an upload")
        async with aclosing(self._uploads.read(release.source.digest)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def Resolve(
        self, request: pb.ResolveArtifactRequest, context: Any
    ) -> AsyncIterator[pb.ResolveArtifactResponse]:
        try:
            source = artifact_sources.parse(request.url)
        except ValueError as error:
            raise InvalidArgumentError(f"url: {error}") from error
        if not source.is_url:
            raise InvalidArgumentError("url: must be an http:// or https:// URL")
        secret = await self._read_secret(request.secret_id) if request.secret_id else None
        responses = self._hash_url(source, secret)
        while (response := await asyncio.to_thread(next, responses, None)) is not None:
            yield response

    async def _read_secret(self, secret_id: str) -> bytes:
        """Return a secret's data. A new secret may take a moment to reach a follower."""
        for _ in range(REPLICATION_POLLS):
            if (secret := self._store.view().secrets.get(secret_id)) is not None:
                return secret.spec.data
            await self._clock.sleep(REPLICATION_POLL_SECONDS)
        raise NotFoundError("secret", secret_id)

    def _hash_url(
        self, source: artifact_sources.Source, secret: bytes | None
    ) -> Iterator[pb.ResolveArtifactResponse]:
        """Yield the progress of a download at intervals, and finally its digest. Blocks."""
        from swarmd.features.artifacts import download  # noqa: PLC0415 - most managers never need HTTP

        credentials = {} if secret is None else download.credential_headers(secret)
        digest, header, reported_at = hashlib.sha256(), b"", self._clock.monotonic()
        for chunk in download.download(source.location, credentials):
            digest.update(chunk.data)
            header += chunk.data[: formats.HEADER_BYTES - len(header)]
            if self._clock.monotonic() - reported_at > _PROGRESS_SECONDS:
                yield pb.ResolveArtifactResponse(received=chunk.received, size=chunk.size)
                reported_at = self._clock.monotonic()
        formats.detect(source.name, header)  # for example, the server sent a login page
        yield pb.ResolveArtifactResponse(digest=digest.hexdigest())
