"""The backend for a single manager: one SQLite file.

It uses WAL mode with synchronous=FULL, so a commit is one write and one fsync, and a crash never
leaves a partial transaction. All calls run in a dedicated thread. Each row has a checksum, because
SQLite detects corrupt page structures but not corrupt values.

The file is opened for writing only after it has been fully read and verified, so a corrupt file is
never modified.
"""

import asyncio
import contextlib
import errno
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import quote

from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    CannotBootError,
    CorruptStateError,
    ResourceExhaustedError,
    SwarmError,
    UnavailableError,
)
from swarmd.security.encryption import DecryptionError, RecordCipher
from swarmd.state.sqlite_reading import CORRUPT, NO_SPACE, describe_error, read_database
from swarmd.store.backend import (
    AlwaysHeld,
    Lease,
    Row,
    SingleWriterMixin,
    Snapshot,
    corrupt_store_error,
)
from swarmd.store.sqlite_file import (
    ENCRYPTED_SCHEMA,
    PLAIN_SCHEMA,
    PUT,
    PUT_VERSION,
    StoredRow,
    append_suffix,
    checksum,
    row_checksum,
    version_checksum,
    write_database,
)

log = get_logger(__name__)
T = TypeVar("T")
# A corrupt value can have any type. The cast lets it reach the checksum comparison.
_SELECT: Final = "SELECT kind, id, version, CAST(data AS BLOB), checksum FROM objects"
_DELETE: Final = "DELETE FROM objects WHERE kind = ? AND id = ?"
# Checkpoint the WAL at 16 MiB. Fewer checkpoints mean fewer fsyncs.
_CHECKPOINT_PAGES: Final = 4_000


class SqliteBackend(SingleWriterMixin):
    """A SQLite database with its `-wal` and `-shm` files. The caller ensures exclusive access.

    If `cipher` is set, all rows are encrypted. A file that is unencrypted or uses an old data key
    is re-encrypted on load, by writing a new file and renaming it. `scratch` is a directory for a
    temporary copy, which is needed to read the WAL on a read-only disk.
    """

    def __init__(
        self, path: Path, cipher: RecordCipher | None = None, scratch: Path | None = None
    ) -> None:
        self.path = path
        self._scratch = scratch
        self.cipher = cipher
        self.lease: Lease = AlwaysHeld()
        self._thread: ThreadPoolExecutor | None = None
        self._connection: sqlite3.Connection | None = None

    @property
    def location(self) -> str:
        return str(self.path)

    async def load(self, *, must_write: bool = True) -> Snapshot:
        return await self._run_in_thread(lambda: self._load(must_write=must_write))

    async def read_snapshot(self) -> Snapshot:
        """Read a consistent snapshot, even while another process is writing."""

        def read() -> Snapshot:
            with self._boot_errors():
                return self._read()[0]

        return await self._run_in_thread(read)

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        await self._run_in_thread(lambda: self._commit(version, rows))

    async def reencrypt(self, cipher: RecordCipher) -> None:
        """Re-encrypt all rows with `cipher`, leaving no file that uses an old key."""

        def rewrite() -> None:
            with self._boot_errors():
                self.cipher, previous = cipher, self.cipher
                try:
                    self._replace_file(self._read()[0])
                except BaseException:
                    self.cipher = previous
                    raise

        await self._run_in_thread(rewrite)

    async def close(self) -> None:
        if self._thread is not None:
            await self._run_in_thread(self._disconnect)
            self._thread.shutdown()
            self._thread = None

    async def _run_in_thread(self, function: Callable[[], T]) -> T:
        if self._thread is None:
            self._thread = ThreadPoolExecutor(1, thread_name_prefix="store")
        return await asyncio.get_running_loop().run_in_executor(self._thread, function)

    # The following methods run in the database thread.

    def _load(self, *, must_write: bool) -> Snapshot:
        with self._boot_errors():
            if not self.path.exists():
                self._create()
            snapshot, is_current = self._read()
            if not is_current:
                log.info(
                    "encrypting the store again with the current data key",
                    extra=fields(path=self.path),
                )
                self._replace_file(snapshot)
            if not must_write:
                return snapshot
            with self._writable() as connection:
                connection.execute("BEGIN IMMEDIATE")
                # This write is rolled back. It makes an unwritable store fail at start-up.
                connection.execute(PUT_VERSION, (snapshot.version, 0))
        return snapshot

    def _create(self) -> None:
        """Create an empty store. Leftover journal files mean that the database was lost."""
        for leftover in (append_suffix(self.path, "-wal"), append_suffix(self.path, "-journal")):
            if leftover.exists() and leftover.stat().st_size:
                raise corrupt_store_error(
                    self.location, f"it is missing, while {leftover.name} is still there"
                )
        self._replace_file(Snapshot(0, ()))

    def _replace_file(self, snapshot: Snapshot) -> None:
        """Create or replace the file so that it contains exactly this snapshot."""
        if self.path.exists():
            with self._writable() as connection:
                connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            self._disconnect()
            log_file = append_suffix(self.path, "-wal")
            if log_file.exists() and log_file.stat().st_size:
                raise CannotBootError(
                    f"another program has {self.location} open: close it and try again"
                )
        write_database(self.path, self._schema, snapshot.version, self._encode_rows(snapshot.rows))

    def _read(self) -> tuple[Snapshot, bool]:
        """Return the contents, and whether they all use the current schema and data key."""
        if self.path.stat().st_size == 0:
            raise corrupt_store_error(self.location, "it is empty")
        return read_database(self.path, self._read_contents, self._scratch)

    def _read_contents(self, connection: sqlite3.Connection) -> tuple[Snapshot, bool]:
        connection.execute("BEGIN")
        schema = self._check_schema(connection)
        (result,) = connection.execute("PRAGMA integrity_check(1)").fetchone()
        if result != "ok":
            raise corrupt_store_error(self.location, result)
        version, is_current = self._read_version(connection), schema == self._schema
        rows = []
        for row in self._read_rows(connection):
            is_current = is_current and self._is_current(row)
            rows.append(self._decrypt_row(row) if schema == ENCRYPTED_SCHEMA else row)
        return Snapshot(version, rows), is_current

    def _check_schema(self, connection: sqlite3.Connection) -> int:
        """Return the schema version if supported, or raise CorruptStateError or CannotBootError."""
        (schema,) = connection.execute("PRAGMA user_version").fetchone()
        if schema == 0:
            raise corrupt_store_error(self.location, "it is not a swarmd store")
        if schema > ENCRYPTED_SCHEMA:
            message = (
                f"{self.location} was written by a newer swarmd (schema {schema}; this version "
                f"supports {ENCRYPTED_SCHEMA}): upgrade swarmd"
            )
            raise CannotBootError(message)
        if schema == ENCRYPTED_SCHEMA and self.cipher is None:
            raise corrupt_store_error(self.location, "it is encrypted, but no data key was given")
        return int(schema)

    def _read_version(self, connection: sqlite3.Connection) -> int:
        row = connection.execute("SELECT version, checksum FROM meta").fetchone()
        if row is None or row[1] != version_checksum(row[0]):
            raise corrupt_store_error(self.location, "its version is missing or wrong")
        return int(row[0])

    def _read_rows(self, connection: sqlite3.Connection) -> Iterator[Row]:
        rows = connection.execute(_SELECT)
        for *columns, stored_checksum in rows:
            row = Row(*columns)
            if stored_checksum != row_checksum(row):
                raise corrupt_store_error(
                    self.location, f"the checksum of {row.kind} {row.id} is wrong"
                )
            yield row

    def _commit(self, version: int, rows: Sequence[Row]) -> None:
        with self._commit_errors(), self._writable() as connection:
            puts = self._encode_rows([row for row in rows if row.data is not None])
            connection.execute("BEGIN IMMEDIATE")
            connection.executemany(PUT, puts)
            connection.executemany(_DELETE, [row[:2] for row in rows if row.data is None])
            connection.execute(PUT_VERSION, (version, version_checksum(version)))
            connection.execute("COMMIT")

    @property
    def _schema(self) -> int:
        return PLAIN_SCHEMA if self.cipher is None else ENCRYPTED_SCHEMA

    def _encode_rows(self, rows: Sequence[Row]) -> list[StoredRow]:
        """Encrypt rows for storage and add a checksum of the stored bytes."""
        data = [row.data or b"" for row in rows]
        if self.cipher is not None:
            associated_data = [row.associated_data for row in rows]
            data = self.cipher.encrypt_all(list(zip(data, associated_data, strict=True)))
        return [
            (kind, object_id, version, checksum(kind, object_id, version, stored), stored)
            for (kind, object_id, version, _), stored in zip(rows, data, strict=True)
        ]

    def _is_current(self, row: Row) -> bool:
        return self.cipher is None or self.cipher.is_current(row.data or b"")

    def _decrypt_row(self, row: Row) -> Row:
        assert self.cipher is not None
        try:
            return row._replace(data=self.cipher.decrypt(row.data or b"", row.associated_data))
        except DecryptionError as error:
            if error.wrong_key:
                raise self._wrong_key_error(self.cipher.key_path) from error
            raise corrupt_store_error(self.location, f"{row.kind} {row.id}: {error}") from error

    def _wrong_key_error(self, key_path: Path) -> CorruptStateError:
        return CorruptStateError(
            f"{self.location} was encrypted with another data key than the one in {key_path}: the"
            " files come from different nodes or backups; nothing was changed: restore both from"
            " the same copy"
        )

    @contextlib.contextmanager
    def _writable(self) -> Iterator[sqlite3.Connection]:
        """Yield the write connection, and roll back any uncommitted transaction afterwards."""
        if self._connection is None:
            self._connection = self._connect()
        try:
            yield self._connection
        finally:
            try:
                if self._connection.in_transaction:
                    self._connection.execute("ROLLBACK")
            except sqlite3.Error:
                self._disconnect()  # the next write reconnects

    def _connect(self) -> sqlite3.Connection:
        uri = f"file:{quote(str(self.path.absolute()))}?mode=rw"
        # Only one thread uses the connection at a time, but not always the one that created it.
        connection = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
        try:
            connection.execute("PRAGMA synchronous = FULL")
            connection.execute(f"PRAGMA wal_autocheckpoint = {_CHECKPOINT_PAGES}")
        except sqlite3.Error:
            connection.close()
            raise
        return connection

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(sqlite3.Error):  # commits are already durable in the WAL
                connection.close()

    @contextlib.contextmanager
    def _boot_errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.DatabaseError as error:
            raise self._boot_error(error) from error
        except UnicodeDecodeError as error:  # a SQLite error message quoted a corrupt name
            raise corrupt_store_error(self.location, "it holds text that cannot be read") from error
        except OSError as error:
            message = f"cannot open the store {self.location}: {error.strerror}"
            if error.errno == errno.ENOSPC:
                message += ": free some space"
            raise CannotBootError(message) from error

    def _boot_error(self, error: sqlite3.DatabaseError) -> SwarmError:
        name = getattr(error, "sqlite_errorname", "")
        if name.startswith((*CORRUPT, "SQLITE_ERROR")) or not name:  # includes a missing table
            return corrupt_store_error(self.location, str(error))
        prefix = f"cannot open the store {self.location}"
        if name in NO_SPACE:
            return CannotBootError(f"{prefix}: the disk is full: free some space")
        return CannotBootError(f"{prefix}: {error}: check that swarmd has write access")

    @contextlib.contextmanager
    def _commit_errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            if getattr(error, "sqlite_errorname", "") not in NO_SPACE:
                self._disconnect()  # It may have been opened read-only.
            raise self._commit_error(error) from error

    def _commit_error(self, error: sqlite3.Error) -> SwarmError:
        name = getattr(error, "sqlite_errorname", "")
        prefix = f"cannot write to {self.location}"
        if name in NO_SPACE:
            return ResourceExhaustedError(f"{prefix}: {describe_error(error)}")
        if name.startswith(CORRUPT):
            return UnavailableError(f"{prefix}: {error}: stop swarmd and restore a copy")
        return UnavailableError(f"{prefix}: {describe_error(error)}")
