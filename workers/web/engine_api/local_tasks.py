"""Read this node's tasks from the agent's database, which works without a manager."""

import asyncio
import contextlib
import sqlite3
from collections.abc import AsyncIterator, Iterable
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.errors import UnavailableError
from swarmd.state.state_dir import StateDir
from workers.agent.tasks import task_file
from workers.web.host import Host

_POLL_SECONDS: Final = 0.1


async def read(host: Host) -> list[api.Task]:
    """Return the tasks with their latest status. Raises UnavailableError."""
    path = StateDir(host.config.state_dir).tasks_db
    try:
        return await asyncio.to_thread(task_file.read_tasks, path)
    except sqlite3.Error as error:
        raise UnavailableError(f"cannot read the task database {path}: {error}") from error


async def follow(host: Host) -> AsyncIterator[list[api.Task]]:
    """Yield the tasks now, and again whenever they may have changed."""
    path = StateDir(host.config.state_dir).tasks_db
    try:
        with contextlib.closing(task_file.open_reader(path)) as connection:
            previous = None
            while True:
                version = connection.execute("PRAGMA data_version").fetchone()
                if version != previous:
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
