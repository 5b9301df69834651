"""The node call that measures, transfers, marks and deletes data directories."""

import asyncio
import contextlib
import errno
from pathlib import Path
from typing import Final, Protocol
from weakref import WeakValueDictionary

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import DataCall, DataDirectory, DataStamp
from swarmd.common.concurrency import wait_any
from swarmd.errors import FailedPreconditionError, NotFoundError, SwarmError, UnimplementedError
from swarmd.rpc.node_calls import NodeStream, decode
from swarmd.rpc.sockets import user_name
from swarmd.rules.runtime import replica_data
from swarmd.system.commands import CommandError
from swarmd.system.files.flushing import flush_file_system
from workers.agent.data import directories, transfer
from workers.agent.data.directories import Directory
from workers.agent.data.reporter import DataReporter
from workers.agent.tasks.task_set import TaskSet

_MIB: Final = 1 << 20
_MAKE_ROOM: Final = "free some space, or choose another node"


class Transfer(Protocol):
    """The functions of `transfer`, which the simulation replaces."""

    async def measure(self, path: Path) -> tuple[int, int]: ...
    async def send(self, path: Path, stream: NodeStream, *, numeric_owners: bool) -> None: ...
    async def receive(self, path: Path, stream: NodeStream) -> None: ...


class DataHandler:
    """Runs one change of each directory at a time, and reports it before it responds."""

    def __init__(
        self, task_set: TaskSet, reporter: DataReporter, hostname: str, tools: Transfer = transfer
    ) -> None:
        self._tools = tools
        self._tasks = task_set
        self._reporter = reporter
        self._hostname = hostname
        # A lock exists only while a call refers to it.
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._deletions: dict[str, asyncio.Future[None]] = {}

    async def discard_partial_copies(self) -> None:
        """Free the space of the copies and deletions that an earlier agent did not finish."""
        with contextlib.suppress(OSError):  # The next call for that directory reports the error.
            found = await asyncio.to_thread(lambda: list(directories.find(self._reporter.dirs)))
            for directory in found:
                async with self._lock(directory.replica):
                    await asyncio.to_thread(directory.discard_partial)

    async def __call__(self, request: bytes, stream: NodeStream) -> None:
        call = decode(DataCall, request)
        directory = Directory(self._reporter.dirs, call.replica)
        try:
            if call.action == DataCall.MEASURE:
                await stream.send((await _measure(self._tools, directory)).SerializeToString())
                return
            async with self._lock(call.replica):
                if deletion := self._deletions.get(call.replica):
                    await wait_any([deletion])  # Its thread outlives a cancelled call.
                await self._perform(call, directory, stream)
        except OSError as error:
            path = error.filename or directory.path
            raise FailedPreconditionError(f"{path}: {error.strerror or error}") from error
        with contextlib.suppress(SwarmError, OSError):  # The reporter tries again.
            await self._reporter.report()

    def _lock(self, replica: str) -> asyncio.Lock:
        return self._locks.setdefault(replica, asyncio.Lock())

    async def _perform(self, call: DataCall, directory: Directory, stream: NodeStream) -> None:
        match call.action:
            case DataCall.CHECK:
                await asyncio.to_thread(self._require_room, directory, call.bytes)
            case DataCall.SEND:
                await self._require_current(directory, call)
                await self._tools.send(directory.path, stream, numeric_owners=call.numeric_owners)
            case DataCall.RECEIVE:
                await self._create(directory)
                await _receive(self._tools, directory, stream, call.stamp.id)
            case DataCall.ADOPT:
                await asyncio.to_thread(_adopt, directory)
            case DataCall.CREATE:
                await self._create(directory, is_reset=True)
            case DataCall.MARK_STALE:
                await asyncio.to_thread(directory.mark_stale, call.stamp, call.successor)
            case DataCall.ACTIVATE:
                await asyncio.to_thread(directory.activate, call.stamp)
                stamp = await asyncio.to_thread(directory.stamps.latest)
                await stream.send(DataDirectory(stamp=stamp).SerializeToString())
            case DataCall.RENAME:
                await self._require_current(directory, call)
                await self._rename(directory, Directory(self._reporter.dirs, call.successor))
            case DataCall.REMOVE:
                self._require_unused(directory)
                deletion = asyncio.get_running_loop().run_in_executor(None, directory.remove)
                self._deletions[call.replica] = deletion
                deletion.add_done_callback(lambda _: self._deletions.pop(call.replica))
                await wait_any([deletion])
                deletion.result()
            case _:
                raise UnimplementedError("the node does not support this action: upgrade it")

    async def _create(self, directory: Directory, *, is_reset: bool = False) -> None:
        await asyncio.to_thread(self._require_room, directory, 0, is_reset=is_reset)
        self._require_unused(directory)
        await asyncio.to_thread(directory.create)

    async def _rename(self, directory: Directory, target: Directory) -> None:
        if self._lock(target.replica).locked() or await asyncio.to_thread(target.partial.exists):
            raise FailedPreconditionError(f"{target.path} is being copied or deleted: try again")
        async with self._lock(target.replica):
            await asyncio.to_thread(self._require_room, target, 0)
            self._require_unused(target)
            await asyncio.to_thread(_rename, directory, target)

    async def _require_current(self, directory: Directory, call: DataCall) -> None:
        self._require_unused(directory)
        if obstacle := await asyncio.to_thread(directory.obstacle, call.stamp):
            raise FailedPreconditionError(
                f"{directory.path} {obstacle.text}; {replica_data.advice(directory.replica)}"
            )

    def _require_room(self, directory: Directory, size: int, *, is_reset: bool = False) -> None:
        if directory.has_data():
            use = ", or use it with --no-copy"
            if directory.stale.exists():  # It is worth using only if there is nothing to copy.
                use = f"{use} --allow-stale" if is_reset else ""
            raise FailedPreconditionError(
                f"{directory.path} already has data: delete it with `swarmctl data rm"
                f" {directory.replica} {self._hostname}`{use}"
            )
        if (free := directory.free_bytes()) < size:
            raise FailedPreconditionError(
                f"{directory.path} needs {size / _MIB:,.1f} MiB, but only {free / _MIB:,.1f} MiB"
                f" are free: {_MAKE_ROOM}"
            )

    def _require_unused(self, directory: Directory) -> None:
        for task, status in self._tasks.task_statuses():
            is_held = status.state <= task.desired_state == api.TaskState.READY
            is_waiting = is_held or TaskCondition.DATA_WAIT.holds(status)
            is_live = status.state <= api.TaskState.RUNNING and not is_waiting
            if is_live and replica_data.used_by(task) == directory.replica:
                raise FailedPreconditionError(
                    f"task {tasks.name(task)} uses {directory.path}: try again when it has stopped"
                )


async def _measure(tools: Transfer, directory: Directory) -> DataDirectory:
    if not await asyncio.to_thread(directory.path.is_dir):
        raise NotFoundError("directory", str(directory.path))
    size, changed_at = await tools.measure(directory.path)
    owner = await asyncio.to_thread(_find_owner, directory)
    stamp = DataStamp(used_at=changed_at)
    return DataDirectory(path=str(directory.path), bytes=size, stamp=stamp, owner=owner)


def _find_owner(directory: Directory) -> str:
    return "" if directory.is_new() else user_name(directory.path.stat().st_uid)


async def _receive(
    tools: Transfer, directory: Directory, stream: NodeStream, stamp_id: str
) -> None:
    try:
        await asyncio.to_thread(directory.mark, directory.partial)
        await tools.receive(directory.path, stream)
        if stamp_id:  # Until its activation, the copy is older than any other.
            await asyncio.to_thread(directory.stamps.write, DataStamp(id=stamp_id))
        await asyncio.to_thread(directory.unmark, directory.partial)
        await asyncio.to_thread(directory.record_state)
    except CommandError as error:
        if await asyncio.to_thread(directory.free_bytes) >= _MIB:
            raise
        raise FailedPreconditionError(
            f"the disk of {directory.path} is full: {_MAKE_ROOM}"
        ) from error
    finally:
        await asyncio.to_thread(directory.discard_partial)


def _adopt(directory: Directory) -> None:
    if not directory.has_data():
        raise FailedPreconditionError(
            f"{directory.path} has no data: restore it there first, or use --empty"
        )
    flush_file_system(directory.path)  # The user has just restored the files.
    directory.stamps.forget()
    directory.unmark(directory.stale)


def _rename(directory: Directory, target: Directory) -> None:
    try:
        directory.rename(target)
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.EXDEV):
            raise
        raise FailedPreconditionError(
            f"{directory.path} has its own disk: stop its services and mount it for {target.path},"
            " or keep the old name with data_name"
        ) from error
