"""Keep a single manager working while its disk is full, read-only or stalled.

Commits go through a `WriteBehind`. On a healthy disk they are still saved before they are visible.
Otherwise, durability.py decides whether they are accepted.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.security.encryption import DecryptionError, RecordCipher
from swarmd.state.spill_file import SpillFile
from swarmd.state.write_behind import WriteBehind
from swarmd.store.backend import Row, Snapshot
from swarmd.store.durability import Durability, durability
from swarmd.store.events import AnyChange
from swarmd.store.rows import Contents
from swarmd.store.sqlite import SqliteBackend
from swarmd.store.transaction import ReadTx

log = get_logger(__name__)

_RANGE_KEY: Final = "/"
"""A pseudo-row with the newest version. Its data is the version that was on disk at that time."""


class WriteBuffer:
    """The unsaved rows of a backend. `on_problem` receives the disk's problem, or ""."""

    def __init__(
        self,
        backend: SqliteBackend,
        spill_path: Path | None,
        clock: Clock,
        on_problem: Callable[[str], None],
    ) -> None:
        self._backend = backend
        self._spill = SpillFile(spill_path, self._encode, self._decode) if spill_path else None
        self._writes = WriteBehind(backend.location, self._save, self._spill, clock, on_problem)
        self._version = self._saved_version = 0
        self._tasks = OwnedTasks()
        self._is_open = False

    @property
    def has_problem(self) -> bool:
        return bool(self._writes.problem)

    async def open(self) -> Snapshot:
        """Load the backend, and add the changes that the previous process could not save."""
        snapshot = await self._backend.load(must_write=False)
        self._version = self._saved_version = snapshot.version
        _ = self._tasks.start(self._writes.run(), name="store saver")
        self._is_open = True
        if self._spill is None:
            return snapshot
        unsaved = self._spill.read()
        versions = unsaved.get(_RANGE_KEY)
        if versions is None or not int(versions.data or 0) <= snapshot.version <= versions.version:
            self._spill.clear()  # The file has been replaced since, for example by a restore.
            return snapshot
        log.info("resuming with unsaved changes", extra=fields(objects=len(unsaved) - 1))
        self._version = versions.version
        self._writes.resume(unsaved)
        rows = _by_key(snapshot.rows) | unsaved
        return Snapshot(self._version, [row for row in rows.values() if row.kind and row.data])

    async def close(self) -> None:
        if self._is_open:
            await self._tasks.close()
            await self._writes.close()

    async def retry(self) -> None:
        """Check whether a failed disk has recovered, so that no change is refused needlessly."""
        await self._writes.retry()

    def check(self, changes: Iterable[AnyChange], tx: ReadTx) -> None:
        """Raise the disk's error if it has a problem and one of the changes must be saved."""
        if self.has_problem and _highest(changes, tx) is Durability.REQUIRED:
            self._refuse()

    async def commit(
        self,
        version: int,
        rows: Sequence[Row],
        changes: Iterable[AnyChange],
        before: Contents,
    ) -> None:
        """Return once the rows may become visible, or restore the previous ones and raise."""
        self._put(version, rows)
        await self._writes.flush()
        if not self._writes.is_behind:
            return
        level = _highest(changes, ReadTx(before.tables))
        if level is not Durability.OPTIONAL:
            await self._writes.wait_saved(unless_problem=True)
        if level is Durability.REQUIRED and self._writes.is_behind:
            self._put(version, map(before.current_row, rows))
            self._refuse()

    async def reencrypt(self, cipher: RecordCipher) -> None:
        """Re-encrypt the backend, once nothing is left that only the old key can read."""
        await self._writes.wait_saved(unless_problem=True)
        if self._writes.is_behind:
            self._refuse()
        await self._backend.reencrypt(cipher)

    def _put(self, version: int, rows: Iterable[Row]) -> None:
        self._version = max(self._version, version)  # A refused commit may have reached the disk.
        versions = Row("", "", self._version, str(self._saved_version).encode())
        self._writes.put(_by_key((*rows, versions)))

    def _refuse(self) -> NoReturn:
        error = self._writes.error or UnavailableError(self._writes.problem)
        raise type(error)(f"nothing was changed: {error}")

    async def _save(self, batch: Mapping[str, Row]) -> None:
        version = batch[_RANGE_KEY].version if batch else self._saved_version
        try:
            await self._backend.commit(version, [row for row in batch.values() if row.kind])
        except SwarmError:
            raise
        except Exception as error:
            log.exception("cannot write to the store")
            raise UnavailableError(
                f"cannot write to {self._backend.location}: {error!r}"
            ) from error
        self._saved_version = version

    def _encode(self, row: Row) -> bytes:
        assert self._backend.cipher is not None
        data = self._backend.cipher.encrypt(row.data or b"", row.associated_data)
        return row.version.to_bytes(8) + data

    def _decode(self, key: str, encoded: bytes) -> Row:
        assert self._backend.cipher is not None
        kind, _, object_id = key.partition("/")
        row = Row(kind, object_id, int.from_bytes(encoded[:8]), None)
        try:
            data = self._backend.cipher.decrypt(encoded[8:], row.associated_data)
        except DecryptionError as error:
            raise ValueError(str(error)) from error
        return row._replace(data=data or None)


def _by_key(rows: Iterable[Row]) -> dict[str, Row]:
    return {f"{row.kind}/{row.id}": row for row in rows}


def _highest(changes: Iterable[AnyChange], tx: ReadTx) -> Durability:
    return max((durability(change, tx) for change in changes), default=Durability.OPTIONAL)
