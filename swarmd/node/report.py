"""Write the node's status to run/node.json, for `swarmd status`.

    version, pid, started   the parent's version, PID and start time
    process                 distinguishes the parent from later processes with its PID
    state_dir               distinguishes the report from one in a copy of the directory
    node_id, cluster_id, role, remote_addr
    phase                   starting, locked, ready, degraded, stopping, stopped
    ready, reason           whether the node is ready, and otherwise the reason
    obstacle                why it needs a repair to become ready, if that is so
    unsupervised            whether that is because its agent keeps failing
    cannot_boot             whether it exited because of an error that a restart cannot fix
    options, warnings       the options in use, without secrets, and those that have no effect
    supervisord, program    the URL of the supervisord that runs swarmd, and its name there
    control_api             the control socket's path
    processes               name, state, pid, since, restarts, last_exit, reason and facts

Readers check that the lock is held: a killed parent leaves its last report behind. While the
disk accepts no writes, the report is in the mirror that swarmd.state.mirror reads.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable, Collection
from dataclasses import asdict
from pathlib import Path
from typing import Any

from swarmd.errors import CannotBootError
from swarmd.node.phases import NodePhase
from swarmd.node.plan import OPTIONAL, NodeFacts, is_unsupervised, missing, obstacle
from swarmd.state.mirror_writer import MirroredFile
from swarmd.supervision.phases import Phase
from swarmd.supervision.supervisor import WorkerState

Snapshot = Callable[[], dict[str, Any]]


def describe(
    facts: NodeFacts, phase: NodePhase, workers: Collection[WorkerState], error: Exception | None
) -> dict[str, Any]:
    """Return the fields of the report that change while the node runs."""
    running = {worker.name for worker in workers if worker.phase is Phase.RUNNING}
    blocker = missing(facts, running)
    was_ready = phase is NodePhase.READY
    return {
        "node_id": facts.node_id,
        "cluster_id": facts.cluster_id,
        "role": facts.role,
        "remote_addr": facts.remote_addr,
        "phase": _phase(facts, phase, blocker),
        "ready": was_ready and not blocker,
        "reason": str(error)
        if error
        else obstacle(facts) or _reason(blocker, workers)
        if phase in _ACTIVE_PHASES
        else "",
        "obstacle": obstacle(facts),
        "unsupervised": is_unsupervised(facts),
        "cannot_boot": isinstance(error, CannotBootError),
        "processes": [_describe_process(worker) for worker in workers],
    }


_ACTIVE_PHASES = (NodePhase.STARTING, NodePhase.READY)


def _reason(blocker: str, workers: Collection[WorkerState]) -> str:
    """Combine the reason for not being ready with the errors of the required subprocesses."""
    errors = dict.fromkeys(
        worker.reason for worker in workers if worker.reason and worker.name not in OPTIONAL
    )
    return f"{blocker} ({'; '.join(errors)})" if blocker and errors else blocker


def _phase(facts: NodeFacts, phase: NodePhase, blocker: str) -> str:
    if facts.locked and phase in _ACTIVE_PHASES:
        return "locked"
    is_degraded = blocker if phase is NodePhase.READY else obstacle(facts)
    return "degraded" if is_degraded and phase in _ACTIVE_PHASES else str(phase)


def _describe_process(worker: WorkerState) -> dict[str, Any]:
    facts = asdict(worker)
    del facts["was_ready"], facts["is_failing"]  # The node's `unsupervised` has the result.
    return {"name": facts.pop("name"), "state": str(facts.pop("phase")), **facts}


class ReportWriter:
    """A background writer that coalesces changes made during a write."""

    def __init__(self, path: Path, snapshot: Snapshot) -> None:
        self._file = MirroredFile(path)
        self._snapshot = snapshot
        self._changed = asyncio.Event()
        self._closed = False

    def change(self) -> None:
        """Schedule a write."""
        self._changed.set()

    def close(self) -> None:
        """Schedule a final write, after which `run` returns."""
        self._closed = True
        self._changed.set()

    async def run(self) -> None:
        """Write the report until `close`. Do not cancel this, or two writes could overlap."""
        closed = False
        while not closed:
            await self._changed.wait()
            self._changed.clear()
            closed = self._closed
            # A write can take a second on a busy disk, and must not block heartbeat processing.
            await asyncio.to_thread(self._file.write, json.dumps(self._snapshot()).encode())


@contextlib.asynccontextmanager
async def keep_report(path: Path, snapshot: Snapshot) -> AsyncIterator[ReportWriter]:
    """Keep the report up to date during the block, and write it once more on exit."""
    report = ReportWriter(path, snapshot)
    report.change()
    async with asyncio.TaskGroup() as group:
        group.create_task(report.run(), name="node report")
        try:
            yield report
        finally:
            report.close()
