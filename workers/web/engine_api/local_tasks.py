"""Read this node's tasks from the agent's database, which works without a manager."""

import asyncio
import contextlib
import sqlite3
from collections.abc import AsyncIterator, Iterable
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.errors import UnavailableError
from swarmd.state import task_file
from swarmd.state.sqlite_reading import connect_read_only
from swarmd.state.state_dir import StateDir
from workers.web.host import Host

_POLL_SECONDS: Final = 0.1


async def read(host: Host) -> list[api.Task]:
    """Return the tasks with their latest status. Raises UnavailableError."""
    if host.is_limited:
        return []
    return await asyncio.to_thread(task_file.read_tasks, StateDir(host.config.state_dir))


async def follow(host: Host) -> AsyncIterator[list[api.Task]]:
    """Yield the tasks now, and again whenever they may have changed."""
    state_dir = StateDir(host.config.state_dir)
    path, unsaved = state_dir.tasks_db, state_dir.volatile.unsaved_tasks
    try:
        with contextlib.closing(connect_read_only(path)) as connection:
            previous = None
            while True:
                is_saved = not unsaved.exists()
                version = is_saved and connection.execute("PRAGMA data_version").fetchone()
                if not is_saved or version != previous:
                    previous = version
                    yield await read(host)
                await asyncio.sleep(_POLL_SECONDS)
    except sqlite3.Error as error:
        raise UnavailableError(f"cannot read the task database {path}: {error}") from error


def started_processes(tasks: Iterable[api.Task]) -> list[api.Task]:
    """Return the host tasks that have been started."""
    return [
        task
        for task in tasks
        if images.is_host(task.spec.container.image) and task.status.container.container_id
    ]
