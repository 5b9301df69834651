"""Keep the stamps of this node's data directories up to date, and report each change."""

import asyncio
import contextlib
from typing import Any, Final

from grpc import aio

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import ReportDataRequest
from swarmd.api.protos.data_pb2_grpc import DataStub
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks, sleep_aligned, wait_any, wait_event
from swarmd.errors import FailedPreconditionError, SwarmError, UnimplementedError
from swarmd.rpc.errors import from_rpc_error
from swarmd.rules.runtime import replica_data
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.artifact_dirs import ArtifactDirs
from workers.agent.data import directories
from workers.common.reconcile import Failures

SCAN_SECONDS: Final = 10.0
_FIRST_SCAN_SECONDS: Final = 0.1
_USE_SECONDS: Final = 600  # the precision of the last use after a power failure
_CALL_SECONDS: Final = 30.0


class DataReporter:
    """The list of directories that the managers have accepted in the current session."""

    def __init__(self, dirs: ArtifactDirs, clock: Clock) -> None:
        self.dirs = dirs
        self._clock = clock
        self._stub: Any = None
        self._reported: ReportDataRequest | None = None
        self._is_first = True
        self._lock = asyncio.Lock()
        self._scans = OwnedTasks()
        self._users: dict[str, tuple[str, int]] = {}  # the directory and state of each started task
        self._used: set[str] = set()  # since the last scan
        self._awaits_files = False
        self._losses = Failures("find the data of a running task", clock, ProblemKind.TASKS)
        self._has_changed = asyncio.Event()

    def observe(self, task: api.Task, status: api.TaskStatus) -> None:
        """Note that a task has begun or ceased to use its directory."""
        if status.state < api.TaskState.STARTING or not replica_data.has_directory(task):
            return
        before, now = self._users.pop(task.id, None), (replica_data.used_by(task), status.state)
        if status.state <= api.TaskState.RUNNING and not TaskCondition.DATA_WAIT.holds(status):
            self._users[task.id] = now
        if before not in (None, now) and not TaskCondition.ENGINE_LOST.holds(status):
            self._used.add(now[0])
            self._has_changed.set()

    async def run(self) -> None:
        """Scan after each start and exit, also without a session, and until there are files."""
        seconds = _FIRST_SCAN_SECONDS
        while True:
            is_due = self._awaits_files and (seconds < SCAN_SECONDS or self._stub is None)
            await wait_event(self._has_changed, self._clock, seconds if is_due else None)
            seconds = _FIRST_SCAN_SECONDS if self._used else min(2 * seconds, SCAN_SECONDS)
            self._has_changed.clear()
            with contextlib.suppress(SwarmError, OSError):  # `follow` tries again, and logs it.
                await self.report()

    async def follow(self, channel: aio.Channel) -> None:
        """Report during a session. Return if the manager does not support reports."""
        self._stub, self._reported, self._is_first = DataStub(channel), None, True
        try:
            with Failures("report the data directories", self._clock, quiet=True) as failures:
                while True:
                    try:
                        await self.report()
                        failures.clear()
                    except UnimplementedError:
                        return
                    except FailedPreconditionError:
                        failures.clear()  # A leader of 0.8.0 refuses it while a manager joins.
                    except (SwarmError, OSError) as error:
                        failures.add(error)
                    await sleep_aligned(self._clock, SCAN_SECONDS)
        finally:
            self._stub = None

    async def report(self) -> None:
        """Report any change now, if there is a session. Raise SwarmError or OSError."""
        async with self._lock:
            await self._scans.join()  # A stalled disk must not block a thread for each session.
            used, self._used = self._used, set()
            work = asyncio.to_thread(self._scan, set(self._users.values()), used)
            (scan,) = await wait_any([self._scans.start(work)])
            current, stub = scan.result(), self._stub
            names = {name for name, _ in self._users.values()}
            self._awaits_files = not names.issubset(current.directories)
            self._warn(
                [name for name, copy in current.copies.items() if copy.missing and name in names]
            )
            if stub is None or current == self._reported:
                return
            request = ReportDataRequest(is_first=self._is_first)
            request.MergeFrom(current)
            self._reported = None  # A request that fails may still have been applied.
            try:
                await stub.ReportData(request, timeout=_CALL_SECONDS)
            except aio.AioRpcError as error:
                raise from_rpc_error(error) from error
            if stub is self._stub:
                self._reported, self._is_first = current, False

    def _warn(self, lost: list[str]) -> None:
        """Report a loss, but leave the task running: its memory may have the last copy."""
        if lost:
            names = ", ".join(sorted(lost))
            self._losses.add(f"the files of {names} are gone: restore them before the next start")
        else:
            self._losses.clear()

    def _scan(self, users: set[tuple[str, int]], used: set[str]) -> ReportDataRequest:
        report, now = ReportDataRequest(), int(self._clock.now())
        for directory in directories.find(self.dirs):
            name, used_at = directory.replica, directory.stamps.latest().used_at
            # Just after a boot, a task that seems to run may have been stopped long ago.
            is_running = (name, api.TaskState.RUNNING) in users and not (self._is_first and used_at)
            if name in used or (is_running and now - used_at >= _USE_SECONDS):
                directory.record_state(now)
            # A program that fails to initialize its data, such as initdb, deletes it again.
            elif directory.has_data() and (name, api.TaskState.STARTING) not in users:
                directory.record_state()
            if (copy := directory.describe()) and len(report.copies) < replica_data.MAX_PER_NODE:
                report.copies[name].CopyFrom(copy)
                if directory.has_data():
                    report.directories[name] = copy.stale
        return report
