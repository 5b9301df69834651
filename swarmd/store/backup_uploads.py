"""Read the uploads in a backup. They follow the objects, and are too large to keep in memory."""

import hashlib
from collections.abc import Iterable, Iterator
from itertools import groupby
from pathlib import Path

from swarmd.api.protos.backup_pb2 import UploadChunk
from swarmd.features.artifacts.incoming import IncomingFile
from swarmd.rules.releases.artifact_sources import DIGEST
from swarmd.security.backup_format import corrupt_backup_error
from swarmd.state.state_dir import PRIVATE_DIR


def verify_uploads(chunks: Iterable[UploadChunk], location: str) -> Iterator[UploadChunk]:
    """Yield the chunks, and raise CorruptStateError if an upload does not match its digest."""
    for digest, group in groupby(chunks, lambda chunk: chunk.digest):
        if not DIGEST.fullmatch(digest):
            raise corrupt_backup_error(location, "an upload has no valid digest")
        content_hash = hashlib.sha256()
        for chunk in group:
            content_hash.update(chunk.data)
            yield chunk
        if content_hash.hexdigest() != digest:
            raise corrupt_backup_error(location, f"upload {digest} does not match its digest")


def write_uploads(chunks: Iterable[UploadChunk], directory: Path) -> None:
    """Store the uploads in a directory. Raises SwarmError or OSError."""
    for digest, group in groupby(chunks, lambda chunk: chunk.digest):
        directory.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
        with IncomingFile(directory / digest) as file:
            for chunk in group:
                file.write(chunk.data, chunk.size)
            file.commit()
