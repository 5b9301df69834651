"""Read a SQLite database even if its disk is full or read-only, and describe its errors."""

import contextlib
import errno
import shutil
import sqlite3
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

T = TypeVar("T")
NO_SPACE: Final = ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE")
CORRUPT: Final = ("SQLITE_CORRUPT", "SQLITE_NOTADB")


def connect_read_only(path: Path, parameters: str = "mode=ro") -> sqlite3.Connection:
    uri = f"{path.absolute().as_uri()}?{parameters}"
    return sqlite3.connect(uri, uri=True, isolation_level=None)


def read_database(path: Path, read: Callable[[sqlite3.Connection], T], scratch: Path | None) -> T:
    """Return the result of `read`. May raise sqlite3.Error or OSError.

    Even a reader must create an index next to the database. If that fails, nobody can be writing
    either, so the file is read without an index, or together with its WAL from a copy in `scratch`.
    """
    try:
        with contextlib.closing(connect_read_only(path)) as connection:
            return read(connection)
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_ERROR):
            raise
    wal = path.with_name(f"{path.name}-wal")
    if not (wal.exists() and wal.stat().st_size):
        with contextlib.closing(connect_read_only(path, "immutable=1")) as connection:
            return read(connection)
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        for source in (path, wal):
            shutil.copyfile(source, Path(directory, source.name))
        with contextlib.closing(connect_read_only(Path(directory, path.name))) as connection:
            return read(connection)


def describe_error(error: Exception) -> str:
    """Return the cause of a SQLite or file error, and the fix."""
    name = getattr(error, "sqlite_errorname", "")
    if name in NO_SPACE or getattr(error, "errno", 0) in (errno.ENOSPC, errno.EDQUOT):
        return "the disk is full: free some space"
    if name == "SQLITE_READONLY":
        return "Read-only file system or file: check the disk and the file's permissions"
    return f"{getattr(error, 'strerror', None) or error}: check the disk"
