"""Report this node's data directories at the start of each session, and when they change."""

import asyncio
from itertools import islice
from typing import Any, Final

from grpc import aio

from swarmd.api.protos.data_pb2 import ReportDataRequest
from swarmd.api.protos.data_pb2_grpc import DataStub
from swarmd.api.runtime import replica_data
from swarmd.clock import Clock
from swarmd.concurrency import OwnedTasks, sleep_aligned, wait_any
from swarmd.errors import FailedPreconditionError, SwarmError, UnimplementedError
from swarmd.rpc.errors import from_rpc_error
from swarmd.state.artifact_dirs import ArtifactDirs
from workers.agent.data import directories
from workers.common.reconcile import Failures

SCAN_SECONDS: Final = 10.0
_CALL_SECONDS: Final = 30.0


class DataReporter:
    """The list of directories that the managers have accepted in the current session."""

    def __init__(self, dirs: ArtifactDirs, clock: Clock) -> None:
        self.dirs = dirs
        self._clock = clock
        self._stub: Any = None
        self._reported: dict[str, bool] | None = None
        self._is_first = True
        self._lock = asyncio.Lock()
        self._scans = OwnedTasks()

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
                        failures.clear()  # Some managers have not been upgraded yet.
                    except (SwarmError, OSError) as error:
                        failures.add(error)
                    await sleep_aligned(self._clock, SCAN_SECONDS)
        finally:
            self._stub = None

    async def report(self) -> None:
        """Report any change now, if there is a session. Raise SwarmError or OSError."""
        async with self._lock:
            await self._scans.join()  # A stalled disk must not block a thread for each session.
            (scan,) = await wait_any([self._scans.start(asyncio.to_thread(self._scan))])
            current, stub = scan.result(), self._stub
            if stub is None or current == self._reported:
                return
            request = ReportDataRequest(directories=current, is_first=self._is_first)
            self._reported = None  # A request that fails may still have been applied.
            try:
                await stub.ReportData(request, timeout=_CALL_SECONDS)
            except aio.AioRpcError as error:
                raise from_rpc_error(error) from error
            if stub is self._stub:
                self._reported, self._is_first = current, False

    def _scan(self) -> dict[str, bool]:
        filled = filter(directories.Directory.has_data, directories.find(self.dirs))
        return {
            directory.replica: directory.stale.exists()
            for directory in islice(filled, replica_data.MAX_PER_NODE)
        }
