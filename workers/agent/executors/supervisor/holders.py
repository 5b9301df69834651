"""List and stop a node's programs under every supervisord that holds some.

For `swarmd stop --tasks` on a stopped node, this is also a program, because the CLI must not import
the `workers` package:

    python -m workers.agent.executors.supervisor.holders STATE_DIR
"""

import asyncio
import contextlib
import json
import os
import signal
import sys
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Collection, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from swarmd import api
from swarmd.errors import SwarmError
from swarmd.state import supervisords
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs, mark_shutdown
from swarmd.state.task_file import read_tasks
from workers.agent.common.stop_order import stop_dependents_first
from workers.agent.executors.errors import ExecutorError, GoneError, TemporaryError
from workers.agent.executors.supervisor import leftovers, program
from workers.agent.executors.supervisor.messages import Changes, ProgramStatus
from workers.agent.executors.supervisor.rpc import (
    NoPluginError,
    NotListeningError,
    ShuttingDownError,
    SupervisorClient,
)

_POLL_SECONDS: Final = 0.05
_RETRY_SECONDS: Final = 0.5


class Holder:
    """A running supervisord. Its methods raise TemporaryError if it stops responding."""

    def __init__(
        self, client: SupervisorClient, changes: Changes, task_ids: Collection[str] | None
    ) -> None:
        """Initialize the holder. `task_ids` are this node's, if other nodes may use it too."""
        self.url = client.url
        self.is_shared = task_ids is not None
        self.copies = [
            Copy(self, status)
            for status in changes.programs
            if task_ids is None or status.task_id in task_ids
        ]
        self._client = client
        self._changes = changes
        self._polling = asyncio.Lock()
        self._running = {status.id for status in changes.programs if not status.ended}

    @property
    def last_start(self) -> float:
        return max(copy.status.started_at for copy in self.copies)

    async def stop(self, program_id: str, *, remove: bool) -> None:
        """Stop a program gracefully. If it is also removed, its task counts as lost."""
        with contextlib.suppress(GoneError):
            await self._client.stop(program_id)
        async with self._polling:
            while program_id in self._running:
                await asyncio.sleep(_POLL_SECONDS)
                changes = await self._client.changes("", 0, "")
                self._running = {status.id for status in changes.programs if not status.ended}
        if remove:
            await self._client.remove(program_id)

    async def release(self) -> None:
        """Remove this node's ended programs, and free the addresses of their services."""
        await asyncio.gather(*(self._client.remove(copy.status.id) for copy in self.copies))
        groups = {copy.group for copy in self.copies}
        held = self._changes.sockets
        if own := [entry for entry in held if entry.service in groups or not self.is_shared]:
            await self._client.call("swarmd.closeSockets", json.dumps(own))
        await self._client.info()  # The plugin drops a program in its next loop iteration.
        if not self.is_shared:
            with contextlib.suppress(ExecutorError):  # It may exit before it responds.
                await self._client.call("swarmd.endIfIdle")


class Copy(NamedTuple):
    """One run of a replica."""

    holder: Holder
    status: ProgramStatus

    @property
    def group(self) -> str:
        return self.status.namespec.partition(":")[0]

    @property
    def replica(self) -> str:
        return self.status.namespec.rpartition(".")[0]


def running_copies(holders: Iterable[Holder]) -> list[Copy]:
    copies = (copy for holder in holders for copy in holder.copies)
    return [copy for copy in copies if copy.status.started and not copy.status.ended]


@contextlib.asynccontextmanager
async def find(state_dir: StateDir, preferred: str = "") -> AsyncIterator[list[Holder]]:
    """Yield the running supervisords, once the processes of all others are gone.

    Raise TemporaryError if one is hung, stopping or outdated, because its tasks may be running.
    """
    task_ids = await asyncio.to_thread(TaskDirs(state_dir).task_ids)
    holders = []
    with contextlib.ExitStack() as clients:
        for url in await asyncio.to_thread(supervisords.urls, state_dir, preferred):
            client = clients.enter_context(contextlib.closing(SupervisorClient(url)))
            try:
                await client.plugin()
                changes = await client.changes("", 0, "")
            except NoPluginError:
                continue
            except NotListeningError:
                await _end_processes(state_dir, url)
            else:
                is_own = await asyncio.to_thread(supervisords.is_own, state_dir, url)
                holders.append(Holder(client, changes, None if is_own else task_ids))
        yield holders


async def stop(copies: Iterable[Copy], tasks: Iterable[api.Task], *, remove: bool) -> None:
    """Stop programs in reverse dependency order, and a replica's newer copies before its older.

    The oldest copy usually has the port and the data, so it must be the last to write its files.
    """
    by_group = {program.names(task)[0]: task for task in tasks}
    older_copies: Counter[str] = Counter()
    rounds: defaultdict[int, list[Copy]] = defaultdict(list)
    for copy in sorted(copies, key=lambda copy: copy.status.started_at):
        rounds[older_copies[copy.replica]].append(copy)
        older_copies[copy.replica] += 1
    try:
        for members in reversed(rounds.values()):
            await stop_dependents_first(
                members,
                lambda copy: by_group.get(copy.group, api.Task()),
                lambda copy: copy.holder.stop(copy.status.id, remove=remove),
                by_group.values(),
            )
    except* TemporaryError as errors:
        raise errors.exceptions[0] from None


async def _end_processes(state_dir: StateDir, url: str) -> None:
    """End what remains of a supervisord that was killed, or whose socket was deleted."""
    if pid := await asyncio.to_thread(_find_pid, state_dir, url):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
        raise ShuttingDownError(f"supervisord (pid {pid}) has lost its socket, and is stopping")
    await asyncio.to_thread(leftovers.sweep_after, url)


def _find_pid(state_dir: StateDir, url: str) -> int:
    for directory in (state_dir.root, state_dir.supervisor):
        if supervisords.is_same(url, supervisords.own_url(directory)):
            return supervisords.find_pid(directory)
    return 0


async def _stop_all(state_dir: StateDir) -> None:
    tasks = []
    with contextlib.suppress(SwarmError):  # Only the order depends on them.
        tasks = read_tasks(state_dir)
    while True:
        with contextlib.suppress(ShuttingDownError):
            async with find(state_dir) as holders:
                copies = running_copies(holders)
                mark_shutdown(*(state_dir.tasks / copy.status.task_id for copy in copies))
                return await stop(copies, tasks, remove=True)
        await asyncio.sleep(_RETRY_SECONDS)


if __name__ == "__main__":
    asyncio.run(_stop_all(StateDir(Path(sys.argv[1]))))
