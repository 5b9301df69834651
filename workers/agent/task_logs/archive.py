"""The node's archive of the logs of removed tasks.

The removal of a task waits until its logs are archived and the limits hold again, so deletions
cannot fall behind. The archive is scanned only once, at startup. A failure to archive loses the
task's logs, but never prevents its removal.

The event loop owns the index, and one thread changes the files in the order of the requests. A lock
around both would cost each removal several turns of the loop, so a busy agent would fall behind.
"""

import asyncio
import contextlib
import shutil
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from copy import deepcopy
from functools import partial
from itertools import chain
from pathlib import Path
from typing import BinaryIO, Final, Self, TypeVar

from swarmd import api
from swarmd.api import times
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import one_off
from swarmd.rules.runtime import log_blocks, task_logs
from swarmd.rules.scheduling.engines import EngineKind, engine_of
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.state.task_dirs import on_disk
from swarmd.system.trees import remove_tree
from workers.agent.executors import Controller
from workers.agent.executors.supervisor import line_times, log_files
from workers.agent.executors.supervisor.rotating_log import rotate
from workers.agent.task_logs import archive_files
from workers.agent.task_logs.retention import ID, Entry, Index, Policy

log = get_logger(__name__)

T = TypeVar("T")
_SWEEP_SECONDS: Final = 60.0
_MIN_FREE_BYTES: Final = 256 << 20  # The archive shrinks to leave this much for the node.
_MIN_ARCHIVE_BYTES: Final = 4 << 20  # Deleting less than this would not help a full disk.
_MAX_COPIES: Final = 4
_MAX_COPIED_LINES: Final = 200_000
_COPY_SECONDS: Final = 120.0
_COPY_BATCH_BYTES: Final = 256 << 10
_COPY_FILES: Final = 8


class LogWriter:
    """A log with a timestamp index, created on first write. Methods block and may raise OSError."""

    def __init__(self, path: Path, file_bytes: int, backups: int) -> None:
        self._path = path
        self._file_bytes = file_bytes
        self._backups = backups
        self._files: tuple[BinaryIO, BinaryIO] | None = None
        self._closer = contextlib.ExitStack()
        self._last_time = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def write(self, data: bytes, time: float) -> None:
        """Append data that was produced at the given time."""
        log, index = self._files or self._open()
        if log.tell() + index.tell() >= self._file_bytes:
            self.close()
            rotate(str(self._path), self._backups)
            log, index = self._open()
        if time != self._last_time:
            index.write(line_times.pack(log.tell(), time))
            self._last_time = time
        log.write(data)

    def close(self) -> None:
        self._files, self._last_time = None, 0.0
        self._closer.close()

    def _open(self) -> tuple[BinaryIO, BinaryIO]:
        log = self._closer.enter_context(self._path.open("ab"))
        index = self._closer.enter_context(Path(line_times.path(str(self._path))).open("ab"))  # noqa: SIM115
        self._files = log, index
        return log, index


class LogArchive:
    """The retained logs in `root`, which must be on the file system of the task directories."""

    def __init__(self, root: Path, max_bytes: int, clock: Clock) -> None:
        self._root = root
        self._max_bytes = max_bytes
        self._clock = clock
        self._index = Index()
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="log archive")
        self._evicted_bytes = 0
        self._copies = asyncio.Semaphore(_MAX_COPIES)
        self._loaded = asyncio.Event()
        self._has_entries = asyncio.Event()

    async def run(self, assigned: Callable[[], Iterable[api.Task]]) -> None:
        """Load the archive, then keep applying the age limits and the options of current tasks."""
        try:
            self._index = await self._in_order(archive_files.load, self._root)
        except OSError as error:
            log.warning("cannot load the retained logs", extra=fields(reason=error))
        self._loaded.set()
        while True:
            if not self._index.count:
                self._has_entries.clear()
                await self._has_entries.wait()
            for task in list(assigned()):
                await self._update_policy(task.service_id, self._index.policy_for(task))
            await self._evict(list(self._index.services))
            await self._clock.sleep(_SWEEP_SECONDS)

    async def wait_loaded(self) -> None:
        await self._loaded.wait()

    def select(self, selector: api.LogSelector, node_id: str) -> list[Entry]:
        """Return the selected entries."""
        service_ids, task_ids = set(selector.service_ids), set(selector.task_ids)
        has_prefix = any(len(key) < ids.LENGTH for key in task_ids)
        with_replica = {key.partition(".")[0] for key in task_ids}
        entries: list[Entry] = []
        for service_id, service in self._index.services.items():
            if service_id in service_ids or node_id in selector.node_ids:
                entries += service.entries.values()
            elif has_prefix or service_id in with_replica:
                entries += (
                    entry
                    for entry in service.entries.values()
                    if task_logs.selects_removed(task_ids, service_id, entry.slot, entry.task_id)
                )
            else:  # Every status and deployment asks for IDs, so they must not cost a scan.
                entries += filter(None, map(service.entries.get, task_ids))
        return entries

    async def find(self, task: api.Task) -> Entry | None:
        """Return a task's entry, after any archiving that is in progress."""
        await self._in_order(lambda: None)
        return self._index.get(one_off.service_id(task), task.id)

    def path(self, entry: Entry) -> Path:
        return archive_files.entry_path(self._root, entry)

    async def retain(self, task: api.Task, controller: Controller, directory: Path) -> None:
        """Archive the logs of an exited task that is about to be removed. This is idempotent."""
        await self._loaded.wait()
        if one_off.is_build(task):  # Its output belongs to the service's log.
            task = deepcopy(task)
            task.service_id = one_off.service_id(task)
        policy = self._index.policy_for(task)
        service = self._index.services.get(task.service_id)
        if service and service.policy != policy:  # This may be the service's last task here.
            await self._update_policy(task.service_id, policy)
            await self._evict([task.service_id])
        max_bytes = min(policy.max_bytes, self._max_bytes)
        if not (max_bytes and ID.fullmatch(task.service_id) and ID.fullmatch(task.id)):
            return
        try:
            if engine_of(task) is EngineKind.SUPERVISOR:
                await self._add(task, directory, max_bytes)
            elif task.spec.HasField("container"):
                await self._add_container(task, controller, max_bytes)
        except SwarmError as error:  # It never started, or its log driver cannot be read.
            log.debug("task has no logs to retain", extra=fields(task=task.id, reason=error))
        except Exception as error:  # noqa: BLE001 - the task must be removed anyway
            log.warning(
                "cannot retain a task's logs", extra=fields(task=task.id, reason=repr(error))
            )

    async def _add_container(self, task: api.Task, controller: Controller, max_bytes: int) -> None:
        """Copy a container's logs. Their files belong to the engine, which deletes them."""
        copy = self._root / archive_files.VERSION / archive_files.COPIES / task.id
        async with self._copies:
            try:
                await asyncio.to_thread(copy.mkdir, PRIVATE_DIR, parents=True, exist_ok=True)
                try:
                    async with time_limit(_COPY_SECONDS):
                        await _copy_logs(controller, copy, max_bytes)
                finally:  # A partial copy is better than none.
                    await self._add(task, copy, max_bytes)
            finally:
                await asyncio.to_thread(remove_tree, copy)

    async def _add(self, task: api.Task, directory: Path, max_bytes: int) -> None:
        measured = await asyncio.wrap_future(
            on_disk(partial(archive_files.trim, directory, max_bytes))
        )
        if measured is None:
            return
        first_line, size = measured
        first_ms, now_ms = (int(max(0, time) * 1000) for time in (first_line, self._clock.now()))
        entry = Entry(task.service_id, task.id, task.slot, first_ms, now_ms, size)
        await self._in_order(archive_files.move_in, self._root, directory, entry)
        policy = self._index.policy_for(task)
        if previous := self._index.get(task.service_id, task.id):  # The removal is repeated.
            self._index.remove(previous)
        self._index.add(entry)
        self._has_entries.set()
        await self._update_policy(task.service_id, policy)
        if previous:
            await self._in_order(archive_files.delete, self._root, [previous], ())
        await self._evict([task.service_id])

    def _in_order(self, call: Callable[..., T], *args: object) -> asyncio.Future[T]:
        return asyncio.get_running_loop().run_in_executor(self._thread, call, *args)

    async def _update_policy(self, service_id: str, policy: Policy) -> None:
        service = self._index.services.get(service_id)
        if service is None:
            return
        has_changed, service.policy = policy != service.policy, policy
        if has_changed:
            try:
                await self._in_order(archive_files.save_policy, self._root, service_id, policy)
            except OSError as error:
                log.warning("cannot save log retention limits", extra=fields(reason=error))

    async def _evict(self, service_ids: Iterable[str]) -> None:
        index, now = self._index, self._clock.now()
        max_bytes = self._max_bytes
        if index.size > _MIN_ARCHIVE_BYTES:
            with contextlib.suppress(OSError):
                evicted_before = self._evicted_bytes
                free = (await self._in_order(shutil.disk_usage, self._root)).free
                free += self._evicted_bytes - evicted_before  # These deletions came after it.
                room = max(_MIN_ARCHIVE_BYTES, index.size + free - _MIN_FREE_BYTES)
                max_bytes = min(max_bytes, room)
        entries = [entry for key in service_ids for entry in index.evict_for_service(key, now)]
        entries += index.evict_for_node(max_bytes)
        emptied = {entry.service_id for entry in entries} - index.services.keys()
        self._evicted_bytes += sum(entry.size for entry in entries)
        # Even without entries, wait for those that another caller has evicted.
        await self._in_order(archive_files.delete, self._root, entries, emptied)


async def _copy_logs(controller: Controller, directory: Path, max_bytes: int) -> None:
    """Write the end of a task's output to log files of up to `max_bytes` per stream."""
    writers = {
        name: LogWriter(directory / name, max_bytes // _COPY_FILES, _COPY_FILES - 1)
        for name in (log_files.STDOUT, log_files.STDERR)
    }

    def write(messages: list[api.LogMessage]) -> None:
        with writers[log_files.STDOUT] as stdout, writers[log_files.STDERR] as stderr:
            for nanos, stream, data, _ in chain.from_iterable(map(log_blocks.unpack, messages)):
                writer = stderr if stream == api.LogStream.LOG_STREAM_STDERR else stdout
                writer.write(data, nanos / times.NANOS)

    batch: list[api.LogMessage] = []
    size = 0
    async for message in controller.logs(api.LogSubscriptionOptions(tail=-_MAX_COPIED_LINES - 1)):
        batch.append(message)
        size += message.ByteSize()
        if size >= _COPY_BATCH_BYTES:
            await asyncio.to_thread(write, batch)
            batch, size = [], 0
    await asyncio.to_thread(write, batch)
