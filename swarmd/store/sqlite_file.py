"""The schema and checksums of the SQLite store, and atomic creation of its file.

Schema 1 stores serialized objects in plaintext. Schema 2 encrypts them.
"""

import contextlib
import os
import sqlite3
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarmd.state.state_dir import PRIVATE_FILE, fsync_path
from swarmd.store.backend import Row

PLAIN_SCHEMA: Final = 1
ENCRYPTED_SCHEMA: Final = 2
_SCHEMA: Final = """
    PRAGMA synchronous = FULL;
    BEGIN;
    CREATE TABLE objects (
        kind TEXT NOT NULL, id TEXT NOT NULL, version INTEGER NOT NULL,
        checksum INTEGER NOT NULL, data BLOB NOT NULL, PRIMARY KEY (kind, id)
    );
    CREATE TABLE meta (
        only INTEGER PRIMARY KEY CHECK (only = 1), version INTEGER NOT NULL,
        checksum INTEGER NOT NULL
    );
    COMMIT;
"""
PUT_VERSION: Final = "INSERT OR REPLACE INTO meta VALUES (1, ?, ?)"
PUT: Final = """
    INSERT INTO objects (kind, id, version, checksum, data) VALUES (?, ?, ?, ?, ?)
    ON CONFLICT (kind, id) DO UPDATE SET
        version = excluded.version, checksum = excluded.checksum, data = excluded.data
"""

StoredRow = tuple[str, str, int, int, bytes]
"""Kind, ID, version, checksum and data."""


def write_database(path: Path, schema: int, version: int, rows: Iterable[StoredRow]) -> None:
    """Write a complete database to a temporary file and rename it to `path` atomically.

    An existing database must be closed and have an empty WAL. WAL mode is enabled last: on a full
    disk, SQLite would silently leave data in a WAL file that the rename does not move.
    """
    temp_path = append_suffix(path, ".new")
    for stale in (
        temp_path,
        *(append_suffix(temp_path, suffix) for suffix in ("-wal", "-shm", "-journal")),
    ):
        stale.unlink(missing_ok=True)
    os.close(os.open(temp_path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, PRIVATE_FILE))
    with contextlib.closing(sqlite3.connect(temp_path, isolation_level=None)) as connection:
        connection.executescript(_SCHEMA)
        connection.execute("BEGIN")
        connection.executemany(PUT, rows)
        connection.execute(PUT_VERSION, (version, version_checksum(version)))
        connection.execute(f"PRAGMA user_version = {schema}")
        connection.execute("COMMIT")
        connection.execute("PRAGMA journal_mode = WAL")
    temp_path.rename(path)
    fsync_path(path.parent)


def append_suffix(path: Path, suffix: str) -> Path:
    """Append a suffix to the file name."""
    return path.with_name(path.name + suffix)


def row_checksum(row: Row) -> int:
    return checksum(row.kind, row.id, row.version, row.data or b"")


def checksum(kind: str, object_id: str, version: int, data: bytes) -> int:
    """Compute a row's checksum from its fields."""
    return zlib.crc32(data, zlib.crc32(f"{kind}/{object_id}/{version}".encode()))


def version_checksum(version: int) -> int:
    return zlib.crc32(f"version/{version}".encode())
