"""The agent's interface to the guard process."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.lifecycle import node_loss
from swarmd.launcher import python_command
from swarmd.state.state_dir import PRIVATE_DIR, PRIVATE_FILE, StateDir
from swarmd.state.task_dirs import on_disk
from swarmd.system.files.file_locks import try_lock
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.private_supervisord import environment
from workers.agent.leases import lease_file
from workers.agent.leases.holder import grace_seconds

_GUARD_MODULE: Final = "workers.agent.leases.guard"


class GuardClient:
    """The `Guard` of a real node. `engine_url` returns the address of a task's engine.

    Lease files are on the node's tmpfs. Releases before 0.4.0 keep them on disk, so a link in the
    other directory lets a task keep its lease through an upgrade or a downgrade.
    """

    def __init__(self, state_dir: StateDir, engine_url: Callable[[api.Task], str]) -> None:
        self._directory = state_dir.volatile.leases
        self._on_disk = state_dir.leases.absolute() if self._directory != state_dir.leases else None
        self._engine_url = engine_url
        self._starting = asyncio.Lock()

    def now(self) -> float:
        return lease_file.now()

    def deadline(self, task_id: str) -> float | None:
        path = lease_file.path_of(self._directory, task_id)
        if self._on_disk and not os.path.lexists(path):
            with contextlib.suppress(OSError):
                _link(path, lease_file.path_of(self._on_disk, task_id))
        terms = lease_file.read(path)
        return None if terms is None else lease_file.get_deadline(path, terms)

    def check(self, task: api.Task) -> None:
        if (url := self._engine_url(task)).startswith("tcp://"):
            raise RejectedError(
                f"at-most-one needs a Docker Engine on this host, not {url}: start the node"
                " with --engine-addr unix:///path/to/docker.sock"
            )

    def add(self, task: api.Task, deadline: float) -> None:
        terms = lease_file.Terms(
            task_id=task.id,
            seconds=node_loss.lease_seconds(task),
            grace_seconds=grace_seconds(task),
            engine_url=self._engine_url(task),
            container="" if tasks.is_host_process(task) else tasks.name(task),
        )
        self._directory.mkdir(PRIVATE_DIR, exist_ok=True)
        path = lease_file.path_of(self._directory, task.id)
        lease_file.write(path, terms, deadline)
        if self._on_disk:
            on_disk(partial(_link, lease_file.path_of(self._on_disk, task.id), path))

    def extend(self, task_id: str, deadline: float) -> float:
        path = lease_file.path_of(self._directory, task_id)
        if (terms := lease_file.read(path)) is None:
            raise OSError(f"cannot read {path}")
        # An older release may have written shorter terms, and the guard rejects a later deadline.
        deadline = min(deadline, lease_file.now() + terms.seconds)
        lease_file.set_deadline(path, deadline)
        return deadline

    def remove(self, task_id: str) -> None:
        if self._on_disk:
            on_disk(lease_file.path_of(self._on_disk, task_id).unlink)
        lease_file.path_of(self._directory, task_id).unlink(missing_ok=True)

    async def ensure_running(self) -> None:
        async with self._starting:
            lock = os.open(self._directory / lease_file.LOCK_NAME, os.O_CREAT, PRIVATE_FILE)
            try:
                if try_lock(lock):
                    await self._start(lock)
            finally:
                os.close(lock)

    async def _start(self, lock: int) -> None:
        """Start a guard, which inherits the lock and holds it for as long as it runs."""
        process = await asyncio.create_subprocess_exec(
            *python_command(_GUARD_MODULE, str(self._directory.absolute()), str(lock)),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.DEVNULL,
            pass_fds=(lock,),
            start_new_session=True,
            cwd="/",
            env=environment(),
        )
        if status := await process.wait():
            raise OSError(f"{_GUARD_MODULE} exited with status {status}")


def _link(link: Path, target: Path) -> None:
    """Link to a lease file, if it exists. May raise OSError."""
    if target.is_file() and not target.is_symlink():
        link.parent.mkdir(PRIVATE_DIR, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(target)
