"""Keep the temporary directories of host processes at the sizes that `temporary_sizes` chooses.

The kernel enforces the last sizes while no agent is running. Nothing is stored.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.system.processes import host_memory
from swarmd.system.sandbox.private_tmpfs import Finder, Space, Tmpfs
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.supervisor import sandbox, temporary_sizes
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.messages import ProgramStatus
from workers.agent.executors.supervisor.temporary_sizes import MIN_BYTES, Pool
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)
_IDLE_SECONDS: Final = 1.0
_BUSY_SECONDS: Final = 0.05
_SECONDS_PER_TASK: Final = 0.005  # keeps the cost at a few percent of a CPU
_RESYNC_SECONDS: Final = 10.0
FindTask = Callable[[str], api.Task | None]


@dataclass(slots=True)
class _Share:
    name: str
    paths: Sequence[str]
    find_task: FindTask
    first_room: int | None = None
    """What the task starts with. It is reserved until its mounts are found."""
    mounts: Sequence[Tmpfs] = ()
    used_bytes: int = 0
    has_ended: bool = False
    was_full: bool = False


class TemporarySpace:
    """The tasks that share the node's pool."""

    def __init__(self, link: Link, clock: Clock) -> None:
        self._link = link
        self._clock = clock
        self._shares: dict[str, _Share] = {}
        self._lock = threading.Lock()
        self._available_bytes: int | None = None
        self._used_bytes = 0
        self._is_overcommitted = False
        self._inputs: object = None
        self._loop = ReconcileLoop(
            "limit the tasks' temporary files",
            self._reconcile,
            clock,
            kind=ProblemKind.AGENT,
            resync_seconds=_RESYNC_SECONDS,
        )

    async def run(self) -> None:
        await self._loop.run()

    def add(self, task: api.Task, find_task: FindTask) -> None:
        """Include a new or running task until the node no longer has it."""
        if paths := sandbox.pooled_directories(task):
            self._shares[task.id] = _Share(tasks.name(task), paths, find_task)
            self._loop.wake()

    def reserve(self, task_id: str) -> dict[str, str]:
        """Return the mount options with which a task starts, by path. Blocks."""
        if (share := self._shares.get(task_id)) is None:
            return {}
        with self._lock:
            if (room := share.first_room) is None:
                share.has_ended = False
                room = share.first_room = self._pool().room()
        rooms = temporary_sizes.split(room, share.paths)
        return {path: temporary_sizes.mount_options(path, size) for path, size in rooms.items()}

    def _pool(self) -> Pool:
        if (available := self._available_bytes) is None:
            available = self._available_bytes = host_memory.available_bytes()
        live = [share for share in list(self._shares.values()) if not share.has_ended]
        reserved = sum(share.first_room or 0 for share in live)
        return Pool(available, self._used_bytes, reserved, len(live))

    async def _reconcile(self, is_resync: bool) -> float | None:
        self._available_bytes = None
        try:
            running = await self._running()
        except TemporaryError:  # The link reports that supervisord is down.
            return _IDLE_SECONDS
        if not self._shares:
            self._used_bytes = 0
            return None
        shared = _shared_mebibytes()
        inputs = running, len(self._shares), shared
        if inputs == self._inputs and not is_resync:
            if not self._is_overcommitted:
                return _IDLE_SECONDS
            await self._wait_for_writes(shared)
            return 0.0
        self._inputs = inputs
        await asyncio.to_thread(self._resize, running)
        await self._clock.sleep(max(_BUSY_SECONDS, _SECONDS_PER_TASK * len(self._shares)))
        return 0.0

    async def _wait_for_writes(self, shared_mebibytes: int) -> None:
        """Notice within a moment if the tasks begin to use the memory that each was offered."""
        for _ in range(round(_IDLE_SECONDS / _BUSY_SECONDS)):
            await self._clock.sleep(_BUSY_SECONDS)
            if _shared_mebibytes() != shared_mebibytes:
                return

    async def _running(self) -> dict[str, ProgramStatus]:
        """Release the space of tasks that have ended, and return those with a process."""
        running = {}
        for task_id, share in list(self._shares.items()):
            status = await self._link.status(task_id)
            if (task := share.find_task(task_id)) is None:
                del self._shares[task_id]
            elif status.ended if status else task.desired_state > api.TaskState.COMPLETE:
                share.has_ended, share.first_room, share.mounts = True, None, ()
            elif status and status.pid:
                share.has_ended, running[task_id] = False, status
        return running

    def _resize(self, running: Mapping[str, ProgramStatus]) -> None:
        finder, contents = Finder(), []
        for task_id, status in running.items():
            share = self._shares[task_id]
            # A starting process may have made only some of its mounts.
            if len(share.mounts) < len(share.paths) or share.mounts[0].pid != status.pid:
                share.mounts = [
                    mount for mount in finder.find(status.pid) if mount.path in share.paths
                ]
            if share.mounts:
                share.first_room = None
            try:
                contents.append((share, {mount: mount.measure() for mount in share.mounts}))
            except OSError:  # The process has exited.
                share.mounts = ()
        with self._lock:
            self._used_bytes = sum(_memory_bytes(spaces) for _, spaces in contents)
            self._available_bytes = None
            pool = self._pool()
        growth = (_memory_bytes(spaces) - share.used_bytes for share, spaces in contents)
        writers, offered = sum(added >= MIN_BYTES for added in growth), 0
        for share, spaces in contents:
            share.used_bytes = _memory_bytes(spaces)
            rooms = pool.rooms(share.used_bytes, share.paths, writers)
            offered += sum(rooms.values())
            for mount, space in spaces.items():
                if not (share.was_full or (space.free_bytes and space.free_files)):
                    share.was_full = True
                    _report_full(share.name, mount, space)
                limits = temporary_sizes.mount_options(
                    mount.path, rooms[mount.path], space.data_bytes, space.files
                )
                with contextlib.suppress(OSError):  # It has exited, or has outgrown these limits.
                    mount.resize(limits)
        self._is_overcommitted = offered > pool.available_bytes


def _shared_mebibytes() -> int:
    return host_memory.shared_bytes() >> 20


def _memory_bytes(spaces: Mapping[Tmpfs, Space]) -> int:
    return sum(space.memory_bytes for space in spaces.values())


def _report_full(task: str, mount: Tmpfs, space: Space) -> None:
    log.warning(
        "a task's temporary directory is full; for more space, bind a directory there",
        extra=fields(task=task, path=mount.path, mebibytes=space.memory_bytes >> 20),
    )
