"""Follow the processes that outlive a task's main process, until none is left."""

import enum
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from swarmd.system.processes.task_processes import oldest_orphan
from workers.agent.executors.supervisor.plugin.run_steps import KILL_TIMEOUT, Event, Phase
from workers.agent.executors.supervisor.plugin.spared import Spared
from workers.agent.executors.supervisor.plugin.task import TaskProcess

_KILL_POLL_SECONDS: Final = 0.01
_STOP_POLL_SECONDS: Final = 0.1
_RUN_POLL_SECONDS: Final = 0.5


class _Phase(enum.Enum):
    RUNNING = enum.auto()  # a wait-for-children task, which may continue for months
    STOPPING = enum.auto()
    KILLING = enum.auto()
    SPARING = enum.auto()  # reported as gone, but the command that stopped it may still finish


@dataclass(slots=True)
class _Watch:
    process: TaskProcess
    phase: _Phase
    due: float
    """The time of the next check, which needs a scan that is no older."""
    began: float
    has_signalled: bool = False


class Descendants:
    """The tasks whose main process was reaped. `on_gone` receives each once nothing is left."""

    def __init__(
        self,
        guard: Callable[[TaskProcess], AbstractContextManager[None]],
        on_gone: Callable[[TaskProcess], None],
    ) -> None:
        self._guard = guard
        self._on_gone = on_gone
        self._watches: dict[str, _Watch] = {}

    def wait(self, process: TaskProcess) -> None:
        """Finalize a running task once its last process has exited."""
        self._watch(process, _Phase.RUNNING)

    def stop(self, process: TaskProcess) -> None:
        """Send the stop signal to a task's processes, and finalize it once they have exited."""
        self._watch(process, _Phase.STOPPING)

    def kill(self, process: TaskProcess) -> None:
        """Kill the processes of a finalized task."""
        self._watch(process, _Phase.KILLING)

    def discard(self, task_id: str) -> None:
        """Stop watching a task, because it is about to run again or cannot be watched."""
        self._watches.pop(task_id, None)

    def spared(self) -> list[Spared]:
        """Return what is spared of the watched tasks, including those that were removed."""
        return [watch.process.spared for watch in self._watches.values() if watch.process.spared]

    def check(self) -> float | None:
        """Check the tasks that are due, and return the seconds until the next call, if any."""
        now = time.monotonic()
        for watch in [watch for watch in self._watches.values() if watch.due <= now]:
            with self._guard(watch.process):
                try:
                    self._CHECKS[watch.phase](self, watch)
                except OSError:  # Out of descriptors. Finalizing the task frees some.
                    watch.due = now + _STOP_POLL_SECONDS
                    if watch.phase is _Phase.STOPPING:
                        watch.process.handle(Event.ALL_EXITED)
        return min((watch.due - now for watch in self._watches.values()), default=None)

    def _watch(self, process: TaskProcess, phase: _Phase) -> None:
        now = time.monotonic()
        self._watches[process.settings.id] = _Watch(process, phase, now, now)

    def _unspared(self, watch: _Watch) -> list[int]:
        process = watch.process
        pids = process.members.find(since=watch.due) if process.has_forked else []
        return process.spared.others(pids) if process.spared and pids else pids

    def _finalize(self, watch: _Watch) -> None:
        """Finalize a task that has no processes left. The same scan then ends it."""
        watch.process.handle(Event.ALL_EXITED)
        killing = self._watches.get(watch.process.settings.id)
        if killing and killing.phase is _Phase.KILLING:
            killing.due = watch.due
            self._check_killing(killing)

    def _check_running(self, watch: _Watch) -> None:
        process = watch.process
        if process.run.phase is Phase.STOP_COMMAND:
            self.discard(process.settings.id)  # A new watch begins after the command.
            return
        if not process.members.is_running(process.pid):
            if not (pids := process.members.find()):
                self._finalize(watch)
                return
            if process.pid not in pids:  # Report and signal a live PID, never a reused one.
                process.pid, process.findings.has_daemon = oldest_orphan(pids), True
                process.owner.on_change(process)
        # Align the checks, so that all tasks share one wake-up.
        watch.due = (time.monotonic() // _RUN_POLL_SECONDS + 1) * _RUN_POLL_SECONDS

    def _check_stopping(self, watch: _Watch) -> None:
        process, now = watch.process, time.monotonic()
        if not (pids := self._unspared(watch)):
            self._finalize(watch)
            return
        process.record_remaining(pids)
        as_group = bool(process.findings.survivors) and process.settings.stop_as_group
        process.members.stop(pids, all_at_once=as_group and not watch.has_signalled)
        watch.has_signalled = True
        # Most exit at once, and a restart is waiting for that.
        watch.due = now + min(max(now - watch.began, _KILL_POLL_SECONDS), _STOP_POLL_SECONDS)

    def _check_killing(self, watch: _Watch) -> None:
        """Kill the task's processes. It does not end while one remains, however long that takes."""
        process, group = watch.process, watch.process.resources.cgroup
        if group:
            process.findings.out_of_memory = process.findings.out_of_memory or group.out_of_memory()
        pids = self._unspared(watch)
        is_overdue = time.monotonic() > watch.began + KILL_TIMEOUT
        process.members.kill(pids)
        process.record_stuck(pids if is_overdue else [])
        if group and not process.spared and not group.remove():
            group.kill()
            is_gone = is_overdue and not pids  # Something else keeps the cgroup in use.
        else:
            is_gone = not pids
        if not is_gone:
            watch.due = time.monotonic() + (KILL_TIMEOUT if is_overdue else _KILL_POLL_SECONDS)
            return
        self.discard(process.settings.id)
        if process.spared:
            self._watch(process, _Phase.SPARING)
        self._on_gone(process)

    def _check_spared(self, watch: _Watch) -> None:
        """Wait for the rest of an ended task. After its deadline, stop it as a task is stopped."""
        process, spared, now = watch.process, watch.process.spared, time.monotonic()
        assert spared is not None
        pids, watch.due = process.members.find(since=watch.due), now + _RUN_POLL_SECONDS
        if pids and now >= spared.deadline and not watch.has_signalled:
            process.config.options.warn(
                f"stopping the last processes of task {process.settings.id}"
            )
            watch.has_signalled, watch.began = True, now
            process.members.stop(pids, all_at_once=True)
        elif not pids or (
            watch.has_signalled and now >= watch.began + process.settings.grace_seconds
        ):
            process.spared = None
            self.kill(process)

    _CHECKS: Final[dict[_Phase, Callable[["Descendants", _Watch], None]]] = {
        _Phase.RUNNING: _check_running,
        _Phase.STOPPING: _check_stopping,
        _Phase.KILLING: _check_killing,
        _Phase.SPARING: _check_spared,
    }
