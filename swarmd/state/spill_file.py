"""The file on a tmpfs that holds a database's unsaved changes (see write_behind.py)."""

import contextlib
import sqlite3
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Generic, TypeVar

from swarmd.common.logs import fields, get_logger

log = get_logger(__name__)
V = TypeVar("V")

_TABLE: Final = "changes_v1"  # The suffix is the format's version.
_LOCK_SECONDS: Final = 0.5


class SpillFile(Generic[V]):
    """A SQLite table of keys and encoded values."""

    def __init__(
        self, path: Path, encode: Callable[[V], bytes], decode: Callable[[str, bytes], V]
    ) -> None:
        """Initialize the file. `decode` raises ValueError for an invalid value."""
        self.path = path
        self._encode = encode
        self._decode = decode

    def read(self) -> dict[str, V]:
        """Return the changes, or none if the file is missing or unusable."""
        try:
            with contextlib.closing(self._connect("rw")) as connection:
                rows = connection.execute(f"SELECT key, value FROM {_TABLE}").fetchall()  # noqa: S608
            return {key: self._decode(key, value) for key, value in rows}
        except (sqlite3.Error, ValueError) as error:
            if self.path.exists():
                log.warning("ignoring unsaved changes", extra=fields(file=self.path, reason=error))
            return {}

    def write(self, changes: Mapping[str, V]) -> None:
        rows = [(key, self._encode(value)) for key, value in changes.items()]
        try:
            with contextlib.closing(self._connect("rwc")) as connection, connection:
                connection.execute("BEGIN IMMEDIATE")
                connection.execute(f"CREATE TABLE IF NOT EXISTS {_TABLE} (key PRIMARY KEY, value)")
                connection.executemany(f"INSERT OR REPLACE INTO {_TABLE} VALUES (?, ?)", rows)  # noqa: S608
        except sqlite3.Error as error:
            raise OSError(f"{self.path}: {error}") from error

    def clear(self) -> None:
        for path in (self.path, self.path.with_name(f"{self.path.name}-journal")):
            with contextlib.suppress(OSError):
                path.unlink()

    def _connect(self, mode: str) -> sqlite3.Connection:
        uri = f"{self.path.absolute().as_uri()}?mode={mode}"
        return sqlite3.connect(uri, uri=True, timeout=_LOCK_SECONDS)
