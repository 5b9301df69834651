"""Write an artifact to a file that gets its final name only once its digest is verified."""

import hashlib
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Self

from swarmd.features.artifacts import limits
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.state.state_dir import fsync_path

PARTIAL_SUFFIX: Final = ".part"
_SYNC_BYTES: Final = 16 << 20  # one large fsync would delay the store's commits on the same disk


class ChecksumError(ArtifactError):
    """The content does not have the expected digest."""


class IncomingFile:
    """A file that is named after its digest. Leaving the block deletes it unless it is committed.

    All methods raise ArtifactError.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._hash = hashlib.sha256()
        self.received = 0
        with self._disk_errors():
            descriptor, name = tempfile.mkstemp(PARTIAL_SUFFIX, f"{path.name}.", path.parent)
        self._file, self._partial = os.fdopen(descriptor, "wb"), Path(name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(OSError):  # the disk may be full
            self._file.close()
        self._partial.unlink(missing_ok=True)

    def write(self, data: bytes, size: int) -> None:
        """Append data. `size` is the expected total, or 0 if it is unknown."""
        total = max(size, self.received + len(data))
        limits.check_size(total)
        with self._disk_errors():
            limits.check_space(self._path.parent, total - self.received)
            self._file.write(data)
            if (self.received + len(data)) // _SYNC_BYTES > self.received // _SYNC_BYTES:
                os.fsync(self._file.fileno())
        self._hash.update(data)
        self.received += len(data)

    def commit(self) -> None:
        """Verify the content and give the file its name."""
        if (actual := self._hash.hexdigest()) != self._path.name:
            raise ChecksumError(
                f"checksum mismatch: expected sha256:{self._path.name}, but received"
                f" {self.received} bytes with sha256:{actual}"
            )
        with self._disk_errors():
            self._file.flush()
            os.fsync(self._file.fileno())
            self._partial.replace(self._path)
            fsync_path(self._path.parent)

    @contextmanager
    def _disk_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise limits.disk_error(error, self._path.parent) from error
