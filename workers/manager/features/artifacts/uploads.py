"""The uploads on this manager's disk. They are plain files, and not part of the store."""

import asyncio
import contextlib
import hashlib
import os
import shutil
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Iterator
from pathlib import Path
from typing import Final

from swarmd.api.protos.artifacts_pb2 import DownloadResponse, UploadCopy, UploadRequest
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import AlreadyExistsError, InvalidArgumentError, NotFoundError, UnavailableError
from swarmd.features.artifacts import limits
from swarmd.features.artifacts.incoming import PARTIAL_SUFFIX, IncomingFile
from swarmd.features.artifacts.limits import ArtifactError, NoSpaceError
from swarmd.rules.releases import artifact_sources, artifacts
from swarmd.state.state_dir import make_directory
from swarmd.store import Store
from workers.manager.features.artifacts.retention import find_uploads
from workers.manager.features.artifacts.space import MIN_AGE_SECONDS, UploadSpace

log = get_logger(__name__)
POLL_SECONDS: Final = 600.0
COPY_RESERVED_BYTES: Final = 256 << 20
"""The space that copies leave free. They reach all managers at once, and etcd needs 160 MiB."""


class Uploads:
    """The directory of uploads, and the component that deletes unused ones."""

    def __init__(self, space: UploadSpace, store: Store, clock: Clock) -> None:
        self.space = space
        self.directory = space.directory
        self._store = store
        self._clock = clock
        self._arriving: set[str] = set()
        self._failures: dict[str, str] = {}  # why the last copy was not stored, by digest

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

    def delete_partial(self) -> None:
        """Delete the incomplete files of a killed manager. Call this before serving. Blocks."""
        with contextlib.suppress(OSError):
            for path in self.directory.glob(f"*{PARTIAL_SUFFIX}"):
                path.unlink()

    def list_stored(self) -> set[str]:
        """Return the names of all files. Blocks."""
        return {path.name for path in self.directory.glob("*")}

    def describe(self, digests: Iterable[str]) -> list[UploadCopy]:
        """Return the state of each upload. Blocks."""
        return list(map(self._describe, digests))

    def _describe(self, digest: str) -> UploadCopy:
        is_arriving = digest in self._arriving  # read first, because the copy may finish meanwhile
        with contextlib.suppress(OSError):
            return UploadCopy(state=UploadCopy.STORED, size=self.path(digest).stat().st_size)
        if is_arriving:
            return UploadCopy(state=UploadCopy.COPYING)
        return UploadCopy(state=UploadCopy.MISSING, problem=self._failures.get(digest, ""))

    async def receive(self, first: UploadRequest, rest: AsyncIterator[UploadRequest]) -> None:
        """Verify and store an upload or a copy, or raise SwarmError."""
        if not first.is_copy:
            await self._write(first, rest)
            return
        if first.digest in self._arriving:
            raise AlreadyExistsError("another manager is already sending this upload")
        self._arriving.add(first.digest)
        self._failures.pop(first.digest, None)
        try:
            await self._write(first, rest)
        except ArtifactError as error:
            self._failures[first.digest] = str(error)
            raise
        except TimeoutError as error:
            raise UnavailableError("the sender stalled") from error
        finally:
            self._arriving.remove(first.digest)

    async def _write(self, first: UploadRequest, rest: AsyncIterator[UploadRequest]) -> None:
        path = self.path(first.digest)
        limits.check_size(first.size)
        try:
            await asyncio.to_thread(make_directory, self.directory)
        except OSError as error:
            raise limits.disk_error(error, self.directory) from error

        def write_if_room(data: bytes) -> bool:
            try:
                self._check_space(first, max(first.size - file.received, len(data)))
            except NoSpaceError:
                return False
            file.write(data, first.size)
            return True

        await self.space.make_room(first.size)
        with IncomingFile(path) as file:
            request: UploadRequest | None = first
            while request is not None:
                while not await asyncio.to_thread(write_if_room, request.data):
                    remaining = max(first.size - file.received, len(request.data))
                    await self.space.make_room(remaining)  # Another writer has taken the space.
                    await asyncio.to_thread(self._check_space, first, remaining)
                async with time_limit(limits.STALL_SECONDS if first.is_copy else None):
                    request = await anext(rest, None)
            if not first.is_copy:
                self.space.hold(first.digest)
            await asyncio.to_thread(file.commit)
        log.info("stored an upload", extra=fields(digest=first.digest, bytes=file.received))

    def _check_space(self, upload: UploadRequest, size: int) -> None:
        if not upload.is_copy:
            limits.check_space(self.directory, size)
        elif shutil.disk_usage(self.directory).free < size + COPY_RESERVED_BYTES:
            raise NoSpaceError(
                f"no space left on the disk of {self.directory}: a copy must leave"
                f" {COPY_RESERVED_BYTES >> 20} MiB free"
            )

    async def read(self, digest: str) -> AsyncGenerator[DownloadResponse, None]:
        """Yield the content of an upload, or raise NotFoundError or UnavailableError.

        A damaged file is only detected at its end. It is deleted, so that it is copied again.
        """
        short = digest[: artifacts.PREFIX_CHARS]
        is_arriving, chunks = digest in self._arriving, self._read_verified(self.path(digest))
        try:
            while (chunk := await asyncio.to_thread(next, chunks, None)) is not None:
                yield chunk
        except FileNotFoundError as error:
            if is_arriving:
                raise UnavailableError(f"upload {short} is still being copied here") from error
            raise NotFoundError("upload", short) from error
        except OSError as error:
            raise UnavailableError(f"cannot read upload {short}: {error.strerror}") from error

    def _read_verified(self, path: Path) -> Iterator[DownloadResponse]:
        with path.open("rb") as file:
            size, content_hash = os.fstat(file.fileno()).st_size, hashlib.sha256()
            while data := file.read(limits.CHUNK_BYTES):
                content_hash.update(data)
                yield DownloadResponse(size=size, data=data)
        if content_hash.hexdigest() != path.name:
            path.unlink(missing_ok=True)
            log.warning("deleted a damaged upload", extra=fields(file=path))
            raise UnavailableError(
                f"this manager's copy of upload {path.name[: artifacts.PREFIX_CHARS]} was damaged"
                " and has been deleted: try again"
            )

    async def run(self) -> None:
        """Delete unused uploads until cancelled."""
        while True:
            await self._clock.sleep(POLL_SECONDS)
            await self.collect()

    async def collect(self) -> None:
        """Delete the old files that neither a retained revision nor a current task refers to."""
        if not ((names := await asyncio.to_thread(self.list_stored)) or self._failures):
            return
        needed = {upload.digest for upload in await find_uploads(self._store.view())}
        self._failures = {key: text for key, text in self._failures.items() if key in needed}
        for name in names - needed:
            await asyncio.to_thread(self._delete_if_old, self.directory / name)

    def _delete_if_old(self, path: Path) -> None:
        try:
            with contextlib.suppress(FileNotFoundError):
                if self._clock.now() - path.stat().st_mtime > MIN_AGE_SECONDS:
                    path.unlink()
                    log.info("deleted an unused upload", extra=fields(file=path))
        except OSError as error:
            log.warning("cannot delete an upload", extra=fields(file=path, reason=error))
