"""The node call that measures, transfers, marks and deletes data directories."""

import asyncio
import contextlib
from collections import defaultdict
from pathlib import Path
from typing import Final, Protocol

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.data_pb2 import DataCall, DataDirectory
from swarmd.api.runtime import replica_data
from swarmd.concurrency import OwnedTasks, wait_any
from swarmd.errors import FailedPreconditionError, NotFoundError, SwarmError, UnimplementedError
from swarmd.rpc.node_calls import NodeStream, decode
from swarmd.system.commands import CommandError
from workers.agent.data import directories, transfer
from workers.agent.data.directories import Directory
from workers.agent.data.reporter import DataReporter
from workers.agent.tasks.task_set import TaskSet

_MIB: Final = 1 << 20
_MAKE_ROOM: Final = "free some space, or choose another node"


class Transfer(Protocol):
    """The functions of `transfer`, which the simulation replaces."""

    async def measure(self, path: Path) -> int: ...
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
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._deletions: defaultdict[str, OwnedTasks] = defaultdict(OwnedTasks)

    async def discard_partial_copies(self) -> None:
        """Free the space of the copies and deletions that an earlier agent did not finish."""
        with contextlib.suppress(OSError):  # The next call for that directory reports the error.
            found = await asyncio.to_thread(lambda: list(directories.find(self._reporter.dirs)))
            for directory in found:
                async with self._locks[directory.replica]:
                    await asyncio.to_thread(directory.discard_partial)

    async def __call__(self, request: bytes, stream: NodeStream) -> None:
        call = decode(DataCall, request)
        directory = Directory(self._reporter.dirs, call.replica)
        try:
            if call.action == DataCall.MEASURE:
                await stream.send((await _measure(self._tools, directory)).SerializeToString())
                return
            async with self._locks[call.replica]:
                await self._deletions[call.replica].join()  # Its thread outlives a cancelled call.
                await self._perform(call, directory, stream)
        except OSError as error:
            path = error.filename or directory.path
            raise FailedPreconditionError(f"{path}: {error.strerror or error}") from error
        with contextlib.suppress(SwarmError, OSError):  # The reporter tries again.
            await self._reporter.report()

    async def _perform(self, call: DataCall, directory: Directory, stream: NodeStream) -> None:
        match call.action:
            case DataCall.CHECK:
                await asyncio.to_thread(self._require_room, directory, call.bytes)
            case DataCall.SEND:
                self._require_unused(directory)
                if reason := await asyncio.to_thread(directory.why_unusable):
                    raise FailedPreconditionError(reason)
                await self._tools.send(directory.path, stream, numeric_owners=call.numeric_owners)
            case DataCall.RECEIVE:
                await self._create(directory)
                await _receive(self._tools, directory, stream)
            case DataCall.ADOPT:
                await asyncio.to_thread(_adopt, directory)
            case DataCall.CREATE:
                await self._create(directory)
            case DataCall.MARK_STALE:
                await asyncio.to_thread(_mark_stale, directory)
            case DataCall.REMOVE:
                self._require_unused(directory)
                deletion = self._deletions[call.replica].start(asyncio.to_thread(directory.remove))
                await wait_any([deletion])
                deletion.result()
            case _:
                raise UnimplementedError("the node does not support this action: upgrade it")

    async def _create(self, directory: Directory) -> None:
        await asyncio.to_thread(self._require_room, directory, 0)
        self._require_unused(directory)
        await asyncio.to_thread(directory.create)

    def _require_room(self, directory: Directory, size: int) -> None:
        if directory.has_data():
            use = "" if directory.stale.exists() else ", or use it with --no-copy"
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
            is_live = status.state <= api.TaskState.RUNNING
            if is_live and replica_data.used_by(task) == directory.replica:
                raise FailedPreconditionError(
                    f"task {tasks.name(task)} uses {directory.path}: try again when it has stopped"
                )


async def _measure(tools: Transfer, directory: Directory) -> DataDirectory:
    if not await asyncio.to_thread(directory.path.is_dir):
        raise NotFoundError("directory", str(directory.path))
    return DataDirectory(path=str(directory.path), bytes=await tools.measure(directory.path))


async def _receive(tools: Transfer, directory: Directory, stream: NodeStream) -> None:
    try:
        await asyncio.to_thread(directory.mark, directory.partial)
        await tools.receive(directory.path, stream)
        await asyncio.to_thread(directory.unmark, directory.partial)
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
    directory.unmark(directory.stale)


def _mark_stale(directory: Directory) -> None:
    if directory.has_data():  # An empty one is not listed, so nobody would remove the mark.
        directory.mark(directory.stale)
