"""The Artifacts service. Every manager serves it from its own disk and its copy of the store."""

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from swarmd.api import tasks
from swarmd.api.protos import artifacts_pb2 as pb
from swarmd.api.protos.artifacts_pb2_grpc import ArtifactsServicer
from swarmd.api.releases import artifact_sources, artifacts
from swarmd.artifacts import formats, limits
from swarmd.artifacts.incoming import IncomingFile
from swarmd.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError, PermissionDeniedError
from swarmd.logs import fields, get_logger
from swarmd.rpc.authorize import get_caller
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.store import Store
from workers.manager.artifacts.uploads import Uploads

log = get_logger(__name__)
_REPLICATION_POLLS: Final = 50
_REPLICATION_POLL_SECONDS: Final = 0.1
_PROGRESS_SECONDS: Final = 0.5


class ArtifactsApi(ArtifactsServicer):
    """The Artifacts servicer. Files and URLs are read in threads, one chunk at a time."""

    def __init__(self, uploads: Uploads, store: Store, clock: Clock) -> None:
        self._uploads = uploads
        self._store = store
        self._clock = clock

    async def FindUpload(
        self, request: pb.FindUploadRequest, context: Any
    ) -> pb.FindUploadResponse:
        exists = await asyncio.to_thread(self._uploads.renew, request.digest)
        return pb.FindUploadResponse(exists=exists)

    async def Upload(
        self, request_iterator: AsyncIterator[pb.UploadRequest], context: Any
    ) -> pb.UploadResponse:
        first = await anext(request_iterator, pb.UploadRequest())
        path = self._uploads.path(first.digest)
        try:
            path.parent.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
        except OSError as error:
            raise limits.disk_error(error, path.parent) from error
        with IncomingFile(path) as file:
            await asyncio.to_thread(file.write, first.data, first.size)
            async for request in request_iterator:
                await asyncio.to_thread(file.write, request.data, first.size)
            await asyncio.to_thread(file.commit)
        log.info("stored an upload", extra=fields(digest=first.digest, bytes=file.received))
        return pb.UploadResponse()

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
        digest = release.source.digest
        try:
            file = await asyncio.to_thread(self._uploads.path(digest).open, "rb")
        except FileNotFoundError as error:
            raise NotFoundError("upload", digest[: artifacts.PREFIX_CHARS]) from error
        with file:
            size = os.fstat(file.fileno()).st_size
            while data := await asyncio.to_thread(file.read, limits.CHUNK_BYTES):
                yield pb.DownloadResponse(size=size, data=data)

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
        for _ in range(_REPLICATION_POLLS):
            if (secret := self._store.view().secrets.get(secret_id)) is not None:
                return secret.spec.data
            await self._clock.sleep(_REPLICATION_POLL_SECONDS)
        raise NotFoundError("secret", secret_id)

    def _hash_url(
        self, source: artifact_sources.Source, secret: bytes | None
    ) -> Iterator[pb.ResolveArtifactResponse]:
        """Yield the progress of a download at intervals, and finally its digest. Blocks."""
        from swarmd.artifacts import download  # noqa: PLC0415 - most managers never need HTTP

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
