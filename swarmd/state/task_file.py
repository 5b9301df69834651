"""The SQLite file of the task database: validation, transactions and replacement if damaged."""

import contextlib
import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.errors import CannotBootError, UnavailableError
from swarmd.state.spill_file import SpillFile
from swarmd.state.sqlite_reading import CORRUPT, NO_SPACE, describe_error, read_database
from swarmd.state.state_dir import PRIVATE_FILE, StateDir, fsync_path, make_directory

_FORMAT: Final = 1
_MIN_FILE_BYTES: Final = 512  # The smallest SQLite page.
_BOLT_MAGIC: Final = bytes.fromhex("edda0ced")  # Identifies a bbolt file.
_BOLT_OFFSET: Final = 16  # The magic number follows the page header.
_SCHEMA: Final = """
CREATE TABLE tasks (
    id TEXT PRIMARY KEY,
    task BLOB NOT NULL,       -- the task as assigned, its status left out
    status BLOB NOT NULL,     -- the newest status
    assigned INTEGER NOT NULL -- 0: no longer assigned, its removal is under way
) WITHOUT ROWID
"""


@dataclass(frozen=True, slots=True)
class Record:
    """A task with its newest status, and whether it is still assigned to this node."""

    task: api.Task
    assigned: bool


class Row(NamedTuple):
    """A serialized record."""

    task: bytes
    status: bytes
    assigned: bool

    def parse(self) -> Record:
        task = api.Task.FromString(self.task)
        task.status.CopyFrom(api.TaskStatus.FromString(self.status))
        return Record(task, self.assigned)


Changes = Mapping[str, Row | None]
"""Rows by task ID. None deletes a row."""


class TaskFile:
    """The database of one node. Its methods block, and only one thread may use it."""

    def __init__(self, state_dir: StateDir) -> None:
        self.path = state_dir.tasks_db
        volatile = state_dir.volatile
        self._scratch = None if volatile == state_dir else volatile.root
        self.spill = SpillFile(volatile.unsaved_tasks, _encode, _decode) if self._scratch else None
        self._connection: sqlite3.Connection | None = None
        self.damage = ""
        """Why the file cannot be read. The next write sets it aside."""
        self.is_empty = False
        """Whether the next write starts a new file, and so must include every row."""

    def load(self) -> dict[str, Row]:
        """Return the saved rows, or none if the file is missing or damaged.

        Raise CannotBootError if it belongs to another program, release or user.
        """
        try:
            return self.read()
        except FileNotFoundError:
            pass
        except PermissionError as error:
            raise CannotBootError(f"cannot open {self.path}: {error.strerror}") from error
        except (OSError, sqlite3.Error, DecodeError, ValueError) as error:
            self.damage = str(error)
        self.is_empty = True
        return {}

    def read(self) -> dict[str, Row]:
        """Return the saved rows, even while the agent is writing. Raise any error."""
        with self.path.open("rb") as file:
            head = file.read(_MIN_FILE_BYTES)
        if head.startswith(_BOLT_MAGIC, _BOLT_OFFSET):
            raise CannotBootError(
                f"{self.path} is a SwarmKit task database, which swarmd cannot read: move it away."
                " The node keeps its identity, and its tasks are started again"
            )
        if len(head) < _MIN_FILE_BYTES:  # SQLite would treat it as a new database.
            raise ValueError("the file is truncated")
        return read_database(self.path, self._read_rows, self._scratch)

    def write(self, changes: Changes) -> None:
        """Write changes in one transaction, or raise UnavailableError."""
        try:
            if self.is_empty:
                self._create(changes)
            else:
                self._connection = self._connection or self._connect()
                _write(self._connection, changes)
        except (OSError, sqlite3.Error) as error:
            name = getattr(error, "sqlite_errorname", "")
            if name not in NO_SPACE:
                self.close()  # It may have been opened read-only.
            if name.startswith(CORRUPT):
                self.damage = str(error)
            self.is_empty = self.is_empty or bool(self.damage) or _is_missing(self.path)
            raise UnavailableError(
                f"cannot write to {self.path}: {describe_error(error)}"
            ) from error

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(sqlite3.Error):  # Commits are already durable in the WAL.
                connection.close()

    def _read_rows(self, connection: sqlite3.Connection) -> dict[str, Row]:
        (result,) = connection.execute("PRAGMA quick_check(1)").fetchone()
        if result != "ok":
            raise ValueError(result)
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        if version > _FORMAT:
            raise CannotBootError(
                f"the task database {self.path} has format {version}, but this swarmd supports"
                f" {_FORMAT}: use the swarmd version that wrote it"
            )
        query = "SELECT id, CAST(task AS BLOB), CAST(status AS BLOB), assigned != 0 FROM tasks"
        rows = {row[0]: Row(row[1], row[2], bool(row[3])) for row in connection.execute(query)}
        for task_id, row in rows.items():
            if row.parse().task.id != task_id:
                raise ValueError(f"the row for task {task_id} contains a different task")
        return rows

    def _connect(self) -> sqlite3.Connection:
        uri = f"{self.path.absolute().as_uri()}?mode=rw"
        with contextlib.ExitStack() as undo:
            connection = sqlite3.connect(uri, uri=True, isolation_level=None)
            undo.callback(connection.close)
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("PRAGMA synchronous = FULL")
            undo.pop_all()
        return connection

    def _create(self, changes: Changes) -> None:
        """Create the database atomically, so that an empty file always means damage."""
        make_directory(self.path.parent)
        temporary = self.path.with_name(f".{self.path.name}.new")
        for stale in (temporary, Path(f"{temporary}-journal")):
            stale.unlink(missing_ok=True)
        temporary.touch(PRIVATE_FILE)
        with contextlib.closing(sqlite3.connect(temporary, isolation_level=None)) as connection:
            connection.execute(_SCHEMA)
            _write(connection, changes)
        for suffix in ("-wal", "-shm", ""):  # A leftover WAL would be applied to the new file.
            with contextlib.suppress(FileNotFoundError):
                Path(f"{self.path}{suffix}").replace(f"{self.path}.damaged{suffix}")
        temporary.replace(self.path)
        fsync_path(self.path.parent)
        self.damage, self.is_empty = "", False


def apply(rows: Mapping[str, Row], changes: Changes) -> dict[str, Row]:
    """Return the rows with the changes."""
    return {task_id: row for task_id, row in {**rows, **changes}.items() if row is not None}


def read_tasks(state_dir: StateDir) -> list[api.Task]:
    """Return the node's tasks, for another process. Raise UnavailableError on failure."""
    file = TaskFile(state_dir)
    unsaved = file.spill.read() if file.spill else {}
    try:
        rows = apply(file.read(), unsaved)
    except FileNotFoundError:
        return []
    except (OSError, sqlite3.Error, DecodeError, ValueError) as error:
        raise UnavailableError(f"cannot read the task database {file.path}: {error}") from error
    return [row.parse().task for row in rows.values()]


def _write(connection: sqlite3.Connection, changes: Changes) -> None:
    with connection:
        connection.execute("BEGIN IMMEDIATE")
        if not changes or not connection.execute("PRAGMA user_version").fetchone()[0]:
            connection.execute(f"PRAGMA user_version = {_FORMAT}")  # Also tests the disk.
        for task_id, row in changes.items():
            if row is None:
                connection.execute("DELETE FROM tasks WHERE id = ?", (task_id,))
            else:
                connection.execute(
                    "INSERT OR REPLACE INTO tasks VALUES (?, ?, ?, ?)", (task_id, *row)
                )


def _is_missing(path: Path) -> bool:
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _encode(row: Row | None) -> bytes:
    if row is None:
        return b""
    return bytes([row.assigned]) + len(row.task).to_bytes(4) + row.task + row.status


def _decode(_task_id: str, data: bytes) -> Row | None:
    if not data:
        return None
    end = 5 + int.from_bytes(data[1:5])
    return Row(data[5:end], data[end:], bool(data[0]))
