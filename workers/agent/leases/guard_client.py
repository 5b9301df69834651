"""The agent's interface to the guard process."""

import asyncio
import os
from collections.abc import Callable
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.common.concurrency import first_of
from swarmd.launcher import python_command
from swarmd.rules.lifecycle import node_loss
from swarmd.state.state_dir import PRIVATE_DIR, PRIVATE_FILE, StateDir
from swarmd.system.files.file_locks import try_lock
from swarmd.system.processes import starvation
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.supervisor.private_supervisord import environment
from workers.agent.leases import lease_file
from workers.agent.leases.holder import grace_seconds

_START_SECONDS: Final = 15.0
_GUARD_MODULE: Final = "workers.agent.leases.guard"


class GuardClient:
    """The `Guard` of a real node. `engine_url` returns the address of a task's engine."""

    def __init__(self, state_dir: StateDir, engine_url: Callable[[api.Task], str]) -> None:
        self._directory = state_dir.volatile.leases
        self._engine_url = engine_url
        self._starting = asyncio.Lock()

    def now(self) -> float:
        return lease_file.now()

    def deadline(self, task_id: str) -> float | None:
        path = lease_file.path_of(self._directory, task_id)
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
        lease_file.write(lease_file.path_of(self._directory, task.id), terms, deadline)

    def extend(self, task_id: str, deadline: float) -> float:
        path = lease_file.path_of(self._directory, task_id)
        if (terms := lease_file.read(path)) is None:
            raise OSError(f"cannot read {path}")
        # The guard rejects a deadline beyond the terms in the file.
        deadline = min(deadline, lease_file.now() + terms.seconds)
        lease_file.set_deadline(path, deadline)
        return deadline

    def remove(self, task_id: str) -> None:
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
        try:
            status = await first_of(process.wait(), starvation.expire(process.pid, _START_SECONDS))
        except TimeoutError:
            process.kill()
            raise
        if status:
            raise OSError(f"{_GUARD_MODULE} exited with status {status}")
