"""Record the unclean ends of this host and of its engines, so that a leader can report them later.

One file has the last few outages, the current boot, and the last time that the agent was alive. The
agent saves it once a minute, and removes the boot when it stops. The host has gone down without a
clean stop if the next agent finds another boot there, or a task that was running in another boot.
"""

import asyncio
import contextlib
import json
import math
from collections.abc import Callable, Collection
from dataclasses import asdict, dataclass, field
from typing import Final, NamedTuple, Self

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.state.task_dirs import TaskDirs
from workers.agent.networks.host import CacheFile
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.task_record import HOST, MissedEnd

log = get_logger(__name__)

SAVE_SECONDS: Final = 60.0
_COLLECT_SECONDS: Final = 3.0  # for the other tasks of a lost engine
_MAX_OUTAGES: Final = 5
_MAX_SERVICES: Final = 20


@dataclass(slots=True)
class _Outage:
    source: str
    alive_at: float
    noticed_at: float
    boot: str
    service_ids: list[str] = field(default_factory=list)

    def add(self, task: api.Task, alive_at: float) -> None:
        self.alive_at = max(self.alive_at, alive_at)
        if task.service_id not in self.service_ids:
            self.service_ids.append(task.service_id)


class _Saved(NamedTuple):
    """Version 1 of the file."""

    boot: str
    alive_at: float
    outages: list[_Outage]

    @classmethod
    def load(cls, file: CacheFile) -> Self:
        """Return the content, which is empty after an upgrade or if the file is damaged."""
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError):
            saved = json.loads(file.load())
            outages = [_Outage(**outage) for outage in saved["outages"]]
            return cls(saved["boot"], float(saved["alive_at"]), outages)
        return cls("", 0.0, [])


class Outages:
    """The outages of this node. `saved` has the tasks of the previous agent."""

    def __init__(
        self,
        file: CacheFile,
        saved: Collection[api.Task],
        *,
        boot: Boot,
        dirs: TaskDirs,
        has_exited: Callable[[int], bool],
        clock: Clock,
    ) -> None:
        self._file = file
        self._boot_id = boot.id
        self._is_stopping = False
        self._clock = clock
        self._changed = asyncio.Event()
        self._collected: dict[str, _Outage] = {}
        self._collect_until = -math.inf
        previous = _Saved.load(file)
        self._outages = previous.outages
        self.missed_ends: dict[str, MissedEnd] = {}
        """The tasks that ended while no agent was running, by ID."""
        self._interrupted: set[str] = set()
        host = _Outage(HOST, previous.alive_at, clock.now(), boot.id)
        for task in filter(_may_have_run, saved):
            alive_at = max(previous.alive_at, times.seconds(task.status.timestamp))
            if stopped_at := dirs.take_shutdown_mark(task.id):
                self.missed_ends[task.id] = MissedEnd(stopped_at, is_planned=True)
            elif boot.follows(task.status):
                self.missed_ends[task.id] = MissedEnd(alive_at, is_boot=True)
                self._interrupted.add(task.id)
                host.add(task, alive_at)
            elif task.status.container.pid and has_exited(task.status.container.pid):
                self.missed_ends[task.id] = MissedEnd(alive_at)
        is_known = any((item.source, item.boot) == (HOST, boot.id) for item in self._outages)
        if (self._interrupted or previous.boot not in ("", boot.id)) and not is_known:
            self._add(host)

    def observe_exit(self, task: api.Task) -> None:
        """Add a task that has just ended to an outage, if it was lost with its engine."""
        if task.id in self._interrupted:  # The outage of the host includes it.
            self._interrupted.discard(task.id)
            return
        is_lost = tasks.lost_engine(task) and not tasks.was_stopped_by_shutdown(task)
        if not (is_lost and tasks.has_started(task) and tasks.belongs_to_service(task)):
            return
        source = TaskCondition.LOST_WITH.detail(task.status)
        alive_at = times.seconds(task.status.timestamp)
        if self._clock.monotonic() >= self._collect_until:
            self._collected.clear()
        if source not in self._collected:
            self._collected[source] = _Outage(source, alive_at, self._clock.now(), self._boot_id)
            self._add(self._collected[source])
        self._collected[source].add(task, alive_at)
        self._collect_until = self._clock.monotonic() + _COLLECT_SECONDS
        self._changed.set()

    def describe(self, description: api.NodeDescription) -> None:
        """Add the outages whose lists of services are complete."""
        is_collecting = self._clock.monotonic() < self._collect_until
        for outage in self._outages:
            if not (is_collecting and outage is self._collected.get(outage.source)):
                description.outages.add(
                    source=outage.source,
                    alive_at=outage.alive_at,
                    noticed_at=outage.noticed_at,
                    service_ids=outage.service_ids[:_MAX_SERVICES],
                    service_count=len(outage.service_ids),
                )

    async def run(self) -> None:
        """Keep the file up to date until cancelled."""
        try:
            while True:
                self._changed.clear()
                await self._save()
                await wait_event(self._changed, self._clock, SAVE_SECONDS)
        finally:
            self._is_stopping = True
            await self._save()

    def begin_shutdown(self) -> None:
        """Record that the coming end of this boot is planned."""
        self._is_stopping = True
        self._changed.set()

    def _add(self, outage: _Outage) -> None:
        log.warning("recording an outage", extra=fields(lost=outage.source))
        self._outages = [*self._outages, outage][-_MAX_OUTAGES:]

    async def _save(self) -> None:
        saved = {
            "boot": "" if self._is_stopping else self._boot_id,
            "alive_at": self._clock.now(),
            "outages": list(map(asdict, self._outages)),
        }
        with contextlib.suppress(RuntimeError):  # Out of threads: the next save tries again.
            await self._file.save(json.dumps(saved).encode())


def _may_have_run(task: api.Task) -> bool:
    """Return whether a saved task had started, and nothing planned was stopping it."""
    is_started = task.status.state in (api.TaskState.STARTING, api.TaskState.RUNNING)
    is_planned = conditions.stop_reason(task.status) in (
        StopReason.NODE_SHUTDOWN,
        StopReason.REQUESTED,
    )
    return is_started and tasks.belongs_to_service(task) and not is_planned
