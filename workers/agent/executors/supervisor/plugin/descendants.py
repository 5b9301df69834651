"""Follow the processes that outlive a task's main process, until none is left."""

import contextlib
import enum
import os
import signal
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Final

from workers.agent.executors.supervisor.leftovers import oldest_orphan, orphans
from workers.agent.executors.supervisor.main_process import is_suspended
from workers.agent.executors.supervisor.plugin.process_scanner import ProcessScanner
from workers.agent.executors.supervisor.plugin.run_steps import KILL_TIMEOUT, Event, Phase
from workers.agent.executors.supervisor.plugin.spared import Spared
from workers.agent.executors.supervisor.plugin.task import TaskProcess

_KILL_POLL_SECONDS: Final = 0.01
_STOP_POLL_SECONDS: Final = 0.1
_RUN_POLL_SECONDS: Final = 0.5
_ABANDONED_POLL_SECONDS: Final = 2.0


class _Phase(enum.Enum):
    RUNNING = enum.auto()  # a wait-for-children task, which may continue for months
    STOPPING = enum.auto()
    KILLING = enum.auto()
    ABANDONED = enum.auto()  # reported as gone after the timeout, but still being killed
    SPARING = enum.auto()  # reported as gone, but the command that stopped it may still finish


@dataclass(slots=True)
class _Watch:
    process: TaskProcess
    phase: _Phase
    due: float
    began: float
    signalled: set[int] = field(default_factory=set)


class Descendants:
    """The tasks whose main process was reaped. `on_gone` receives each once nothing is left."""

    def __init__(
        self,
        scanner: ProcessScanner,
        guard: Callable[[TaskProcess], AbstractContextManager[None]],
        on_gone: Callable[[TaskProcess], None],
    ) -> None:
        self._scanner = scanner
        self._guard = guard
        self._on_gone = on_gone
        self._watches: dict[str, _Watch] = {}

    def wait(self, process: TaskProcess) -> None:
        """Finalize a running task once its last process has exited."""
        # Delay the first check: a child's environment is unreadable during exec.
        self._watch(process, _Phase.RUNNING, _STOP_POLL_SECONDS)

    def stop(self, process: TaskProcess) -> None:
        """Send the stop signal to a task's processes, and finalize it once they have exited."""
        self._watch(process, _Phase.STOPPING)

    def kill(self, process: TaskProcess) -> None:
        """Kill the processes of a finalized task."""
        watch = self._watch(process, _Phase.KILLING)
        if process.resources.cgroup:
            self._kill(watch)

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
                if watch.phase is _Phase.RUNNING:
                    self._check_running(watch)
                elif watch.phase is _Phase.STOPPING:
                    self._check_stopping(watch)
                elif watch.phase is _Phase.SPARING:
                    self._check_spared(watch)
                else:
                    self._kill(watch)
        # A watch that is still due waits for a scan, which normally ends the wait itself.
        waits = (watch.due - now for watch in self._watches.values())
        return min((wait if wait > 0 else _STOP_POLL_SECONDS for wait in waits), default=None)

    def _watch(self, process: TaskProcess, phase: _Phase, delay: float = 0.0) -> _Watch:
        now = time.monotonic()
        watch = self._watches[process.settings.id] = _Watch(process, phase, now + delay, now)
        return watch

    def _members(self, watch: _Watch) -> list[int] | None:
        process = watch.process
        if process.resources.cgroup:
            return process.resources.cgroup.members()
        return self._scanner.pids(process.settings.id, since=watch.due)

    def _unspared(self, watch: _Watch) -> list[int] | None:
        pids, spared = self._members(watch), watch.process.spared
        return spared.others(pids) if spared and pids else pids

    def _check_running(self, watch: _Watch) -> None:
        process, pids = watch.process, self._members(watch)
        if process.run.phase is Phase.STOP_COMMAND:
            self.discard(process.settings.id)  # A new watch begins after the command.
        elif pids:
            # Align the checks, so that all tasks share one wake-up.
            watch.due = (time.monotonic() // _RUN_POLL_SECONDS + 1) * _RUN_POLL_SECONDS
            if process.pid not in pids:  # Report and signal a live PID, never a reused one.
                process.pid = oldest_orphan(pids)
                process.owner.on_change(process)
        elif pids is not None:
            process.handle(Event.ALL_EXITED)

    def _check_stopping(self, watch: _Watch) -> None:
        """Send the stop signal to each remaining process that has no parent in its task.

        A parent is expected to stop its own children, so they are signalled only after it exits.
        """
        process, now = watch.process, time.monotonic()
        if pids := self._unspared(watch):
            process.record_remaining(pids)
            as_group = (
                process.findings.survivors
                and process.settings.stop_as_group
                and not watch.signalled
            )
            unsignalled = (set(pids) if as_group else orphans(pids)) - watch.signalled
            watch.signalled |= unsignalled
            _send_signal(unsignalled, process.settings.stop_signal)
            _send_signal(set(filter(is_suspended, unsignalled)), signal.SIGCONT)
            # Most exit at once, and a restart is waiting for that.
            watch.due = now + min(max(now - watch.began, _KILL_POLL_SECONDS), _STOP_POLL_SECONDS)
        elif pids is not None:
            process.handle(Event.ALL_EXITED)
            if not watch.signalled and (killing := self._watches.get(process.settings.id)):
                killing.due = watch.due  # An exit without children needs no second scan.

    def _check_spared(self, watch: _Watch) -> None:
        """Wait for the rest of an ended task. After its deadline, stop it as a task is stopped."""
        process, spared, now = watch.process, watch.process.spared, time.monotonic()
        assert spared is not None
        if (members := self._members(watch)) is None:
            return
        if now >= spared.deadline:
            spared.add_descendants()
        pids, watch.due = {*members, *spared.running()}, now + _RUN_POLL_SECONDS
        if pids and now >= spared.deadline and not watch.signalled:
            process.config.options.warn(
                f"stopping the last processes of task {process.settings.id}"
            )
            watch.signalled, watch.began = pids, now
            _send_signal(pids, process.settings.stop_signal)
        elif not pids or (watch.signalled and now >= watch.began + process.settings.grace_seconds):
            _send_signal(pids, signal.SIGKILL)
            process.spared = None
            self.kill(process)

    def _kill(self, watch: _Watch) -> None:
        process, was_abandoned = watch.process, watch.phase is _Phase.ABANDONED
        if self._kill_members(watch):
            self.discard(process.settings.id)
        elif was_abandoned or time.monotonic() > watch.began + KILL_TIMEOUT:
            watch.phase, watch.due = _Phase.ABANDONED, time.monotonic() + _ABANDONED_POLL_SECONDS
            if not was_abandoned:
                process.config.options.warn(
                    f"a process of task {process.settings.id} cannot be killed"
                )
        else:
            return
        if process.spared:
            self._watch(process, _Phase.SPARING)
        if not was_abandoned:
            self._on_gone(process)

    def _kill_members(self, watch: _Watch) -> bool:
        """Send SIGKILL to the task's processes. Return whether it had none."""
        process = watch.process
        if group := process.resources.cgroup:
            process.findings.out_of_memory = process.findings.out_of_memory or group.out_of_memory()
        if group is None or process.spared:
            if not (pids := self._unspared(watch)):
                return pids is not None
            _send_signal(set(pids), signal.SIGKILL)
        elif group.is_empty():
            if group.remove():
                return True
        else:
            group.kill()
        watch.due = time.monotonic() + _KILL_POLL_SECONDS
        return False


def _send_signal(pids: set[int], signum: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signum)
