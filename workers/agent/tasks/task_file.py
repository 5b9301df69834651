"""The SQLite file of the task database: creation, validation and transactions.

An invalid file raises CannotBootError and is left unmodified. Starting with incomplete records
could run tasks twice.
"""

import contextlib
import sqlite3
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.errors import CannotBootError
from swarmd.state.state_dir import fsync_path

_FORMAT: Final = 1
_MIN_FILE_BYTES: Final = 512  # The smallest SQLite page.
_BOLT_MAGIC: Final = bytes.fromhex("edda0ced")  # Identifies a bbolt file.
_BOLT_OFFSET: Final = 16  # The magic number follows the page header.
_NO_SPACE: Final = ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE")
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


@dataclass(slots=True)
class Write:
    """A pending change to one task. Fields that are None keep their stored value."""

    task: bytes | None = None
    status: bytes | None = None
    assigned: bool | None = None
    delete: bool = False


def open_file(path: Path) -> tuple[sqlite3.Connection, list[Record]]:
    """Open or create the database and read all records. Raise CannotBootError on failure."""
    try:
        if not path.exists():
            _create(path)
        _reject_swarmkit_file(path)
        connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    except (OSError, sqlite3.Error) as error:
        msg = f"cannot open the task database {path}: {_describe_error(error)}"
        raise CannotBootError(msg) from error
    try:
        return connection, _read(connection, path)
    except BaseException:
        connection.close()
        raise


def open_reader(path: Path) -> sqlite3.Connection:
    """Open the database read-only, while the agent may be using it. May raise sqlite3.Error."""
    return sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)


def read_tasks(path: Path) -> list[api.Task]:
    """Return the stored tasks, for another process. May raise sqlite3.Error."""
    if not path.exists():
        return []
    with contextlib.closing(open_reader(path)) as connection:
        rows = connection.execute("SELECT id, task, status, assigned FROM tasks").fetchall()
    return [_parse_row(*row).task for row in rows]


def _reject_swarmkit_file(path: Path) -> None:
    with path.open("rb") as file:
        head = file.read(_BOLT_OFFSET + len(_BOLT_MAGIC))
    if head.endswith(_BOLT_MAGIC) and len(head) == _BOLT_OFFSET + len(_BOLT_MAGIC):
        raise CannotBootError(
            f"{path} is a SwarmKit task database, which swarmd cannot read: move it away. The node"
            " keeps its identity, and its tasks are started again"
        )


def _create(path: Path) -> None:
    """Create the database atomically, so that an empty file at `path` always means corruption."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    connection = sqlite3.connect(temporary, isolation_level=None)
    try:
        connection.execute(_SCHEMA)
        connection.execute(f"PRAGMA user_version = {_FORMAT}")
    finally:
        connection.close()
    temporary.chmod(0o600)
    fsync_path(temporary)
    temporary.replace(path)


def _read(connection: sqlite3.Connection, path: Path) -> list[Record]:
    try:
        _check(connection, path)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = FULL")
        rows = connection.execute("SELECT id, task, status, assigned FROM tasks").fetchall()
        return [_parse_row(*row) for row in rows]
    except sqlite3.OperationalError as error:  # Locked, read-only or full, but not corrupt.
        msg = f"cannot use the task database {path}: {_describe_error(error)}"
        raise CannotBootError(msg) from error
    except (sqlite3.DatabaseError, DecodeError, ValueError) as error:
        raise CannotBootError(_corruption_message(path, str(error))) from error


def _check(connection: sqlite3.Connection, path: Path) -> None:
    if path.stat().st_size < _MIN_FILE_BYTES:  # SQLite would treat it as a new database.
        raise CannotBootError(_corruption_message(path, "the file is truncated"))
    result = connection.execute("PRAGMA quick_check(1)").fetchone()[0]
    if result != "ok":
        raise CannotBootError(_corruption_message(path, result))
    version = connection.execute("PRAGMA user_version").fetchone()[0]
    if version != _FORMAT:
        msg = f"the task database {path} has format {version}, but this swarmd supports {_FORMAT}"
        raise CannotBootError(f"{msg}: use the swarmd version that wrote it")


def _parse_row(task_id: str, raw: bytes, status: bytes, assigned: int) -> Record:
    task = api.Task.FromString(raw)
    task.status.CopyFrom(api.TaskStatus.FromString(status))
    if task.id != task_id:
        msg = f"the row for task {task_id} contains a different task"
        raise ValueError(msg)
    return Record(task, bool(assigned))


def _describe_error(error: Exception) -> str:
    """Return the error's message, identifying I/O errors that indicate a full disk."""
    if getattr(error, "sqlite_errorname", "") in _NO_SPACE:
        return "the disk is full: free some space"
    return str(error)


def _corruption_message(path: Path, reason: str) -> str:
    return (
        f"the task database {path} is damaged ({reason}). Nothing was changed. Restore it from a"
        f" backup, or move it away together with {path.name}-wal and {path.name}-shm: this node"
        " then fetches its tasks from the manager and adopts those that are still running"
    )


def write(connection: sqlite3.Connection, batch: Mapping[str, Write]) -> None:
    """Write a batch in a single transaction."""
    if not batch:
        return
    with _transaction(connection):
        for task_id, change in batch.items():
            _write_one(connection, task_id, change)


def _write_one(connection: sqlite3.Connection, task_id: str, change: Write) -> None:
    values = {
        "id": task_id,
        "task": change.task,
        "status": change.status,
        "assigned": change.assigned,
    }
    if change.delete:
        connection.execute("DELETE FROM tasks WHERE id = :id", values)
    elif change.task is not None:
        connection.execute(
            "INSERT INTO tasks VALUES (:id, :task, ifnull(:status, x''), ifnull(:assigned, 1))"
            " ON CONFLICT (id) DO UPDATE SET task = :task,"
            " status = ifnull(:status, status), assigned = ifnull(:assigned, assigned)",
            values,
        )
    else:
        connection.execute(
            "UPDATE tasks SET status = ifnull(:status, status),"
            " assigned = ifnull(:assigned, assigned) WHERE id = :id",
            values,
        )


@contextlib.contextmanager
def _transaction(connection: sqlite3.Connection) -> Iterator[None]:
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
