"""The registry of tasks in one supervisord, and their pending work.

supervisord's loop only forks, signals and reaps. Forking has a time budget per iteration, so that
RPCs are served while a large batch is starting. Anything that can block runs in a `WorkQueue`.
"""

import contextlib
import os
import secrets
import time
import traceback
from collections import deque
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from supervisor import events
from supervisor.medusa.asyncore_25 import ExitNow
from supervisor.states import ProcessStates, SupervisorStates

from swarmd.system.processes.task_processes import RECENT_SECONDS, TaskProcesses, describe_stuck
from swarmd.system.service_managers.endpoint_variables import ENDPOINT_VARIABLE, PLUGIN_VARIABLE
from swarmd.system.service_managers.supervisor_loop import run_loop
from workers.agent.executors.supervisor.cgroup import CgroupTree
from workers.agent.executors.supervisor.leftovers import sweep
from workers.agent.executors.supervisor.messages import (
    RESTARTED,
    Changes,
    HostInfo,
    ProgramSettings,
)
from workers.agent.executors.supervisor.plugin import manual_restarts, notify
from workers.agent.executors.supervisor.plugin.descendants import Descendants
from workers.agent.executors.supervisor.plugin.dispatchers import Dispatchers
from workers.agent.executors.supervisor.plugin.groups import TaskGroups
from workers.agent.executors.supervisor.plugin.listeners import Listeners
from workers.agent.executors.supervisor.plugin.log_forwarder import LogForwarder
from workers.agent.executors.supervisor.plugin.logins import Logins
from workers.agent.executors.supervisor.plugin.notifier import ChangeNotifier
from workers.agent.executors.supervisor.plugin.own_logs import OwnLogs
from workers.agent.executors.supervisor.plugin.run_steps import Event, Phase
from workers.agent.executors.supervisor.plugin.runtime_directories import (
    Deletions,
    RuntimeDirectories,
)
from workers.agent.executors.supervisor.plugin.shutdown import stop_node_first
from workers.agent.executors.supervisor.plugin.spared import Spared
from workers.agent.executors.supervisor.plugin.spawner import Spawner
from workers.agent.executors.supervisor.plugin.task import TaskProcess
from workers.agent.executors.supervisor.plugin.wakeup import Wakeup
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_FORK_BUDGET_SECONDS: Final = 0.05  # Per loop iteration.
_RETRY_SECONDS: Final = 0.2
_SHORTAGE_POLL_SECONDS: Final = 1.0
_MAX_LAG_SECONDS: Final = 2.0  # The longest that a queue delays the end of a task.
_EXIT_SECONDS: Final = 5.0
_PIPES_PER_START: Final = 5


class Tasks:
    """All tasks by ID, in the order they were added."""

    def __init__(self, supervisord: Any, instance: str) -> None:
        self._supervisord = supervisord
        self._log = supervisord.options.logger
        self._wakeup = Wakeup(self._run_pending, self._log)
        self._queues: list[WorkQueue] = []
        self.log_queue = self._add_queue("logs")
        self._credentials = Deletions(self._add_queue("credentials"), self._log.warn, of_task=False)
        self.own_logs = OwnLogs(self._log, self.log_queue)
        self.log_forwarder = LogForwarder(
            partial(WorkQueue, "log driver", self._log.critical, self._wakeup.now),
            self._wakeup.within,
            self._log.warn,
        )
        self.instance = instance
        self.boot = secrets.token_hex(8)
        self.tree = CgroupTree.detect(instance)
        self.spawner = Spawner()
        self.dispatchers = Dispatchers()
        # A separate queue, because tasks wait for their credentials to be deleted.
        deletions = Deletions(self._add_queue("deletions"), self._log.warn, of_task=True)
        self.runtime_directories = RuntimeDirectories(deletions)
        self.listeners = Listeners(self.runtime_directories)
        self.processes: dict[str, TaskProcess] = {}
        self.notifier = ChangeNotifier()
        self.shortage = ""
        """Why no task can start at present, or an empty string."""
        self._shortage_checked_at = 0.0
        self._sequence = 0
        self._discarded_sequence = 0  # the latest change of a task that is no longer listed
        self._to_start: deque[str] = deque()
        self._ending: dict[str, TaskProcess] = {}  # Waiting only for their queued work.
        self._to_remove: set[str] = set()
        self._groups = TaskGroups(supervisord, self.discard)
        self._held = manual_restarts.HeldTasks(supervisord)
        self._descendants = Descendants(self.guard, self._clean_up)
        self._logins = Logins(self.dispatchers, self._trace_all)
        self._leftovers = self._sweep()
        events.subscribe(events.SupervisorStoppingEvent, self._on_stopping)
        supervisord.runforever = self._run_loop

    @property
    def is_empty(self) -> bool:
        return not (self.processes or self._descendants.spared())

    def info(self, version: str) -> HostInfo:
        return HostInfo(
            version=version,
            pid=os.getpid(),
            uid=os.getuid(),
            boot=self.boot,
            unavailable=self.tree.unavailable,
        )

    def changes(self, boot: str, number: int) -> Changes:
        # Only a complete list shows that a task is gone, if the client has missed its end.
        whole = boot != self.boot or number < self._discarded_sequence
        changed = [
            process for process in self.processes.values() if whole or process.sequence > number
        ]
        statuses = [process.status() for process in changed]
        return Changes(boot=self.boot, number=self._sequence, whole=whole, programs=statuses)

    def stuck(self) -> list[str]:
        """Describe the processes that remain after SIGKILL."""
        since = time.monotonic() - RECENT_SECONDS
        found = {task: pids for task in self._leftovers if (pids := task.find(since))}
        self._leftovers = list(found)
        problems = [describe_stuck(pids, "a program's earlier run") for pids in found.values()]
        stuck = (process for process in self.processes.values() if process.findings.stuck)
        return problems + [item.findings.stuck for item in stuck if item.members.find(since)]

    # Requests from the agent. All are idempotent.

    def add(self, settings: ProgramSettings) -> None:
        if settings.id not in self.processes:
            if ENDPOINT_VARIABLE in settings.environment:
                settings.environment[PLUGIN_VARIABLE] = self._supervisord.options.serverurl or ""
            process = TaskProcess(self._supervisord.options, settings, self)
            self._groups.add(process)
            self.processes[settings.id] = process
            self.spawner.expect_start()
            self.on_change(process)

    def start(self, task_id: str) -> None:
        process = self._process(task_id)
        if process.run.phase is Phase.NEW:
            self._to_start.append(task_id)
            self._wakeup.now()

    def stop(self, task_id: str, event: Event = Event.STOP) -> None:
        process = self._process(task_id)
        with self.guard(process):
            self._release(process)
            if process.run.phase is Phase.NEW:
                self._cancel_start(process)
            else:
                process.handle(event)

    def kill(self, task_id: str) -> None:
        self.stop(task_id, Event.KILL)

    def remove(self, task_id: str) -> None:
        with contextlib.suppress(LookupError):
            self.kill(task_id)
            self._to_remove.add(task_id)
            self._wakeup.now()

    def spare(self, task_id: str, pids: list[int], seconds: float, *, from_stop: bool) -> None:
        process = self.processes.get(task_id)
        if process and (process.spared or process.run.phase < Phase.EXITED):
            process.spared = process.spared or Spared()
            process.spared.add(pids)
            process.spared.survives_stop |= from_stop
            process.spared.deadline = time.monotonic() + seconds

    def stop_all(self, *, remove: bool) -> None:
        of_known = (process.spared for process in self.processes.values() if process.spared)
        for spared in (*of_known, *self._descendants.spared()):
            spared.deadline = 0.0
        for task_id in list(self.processes):
            self.stop(task_id)
        if remove:
            self.listeners.close()
            self._to_remove.update(self.processes)
            self._wakeup.now()

    def discard(self, task_id: str) -> None:
        if process := self.processes.pop(task_id, None):
            self.listeners.release(process.settings)
            self._discarded_sequence = max(self._discarded_sequence, process.sequence)
        self._ending.pop(task_id, None)
        self._held.discard(task_id)
        self._to_remove.discard(task_id)
        self.runtime_directories.release(task_id)
        self.log_forwarder.release(task_id)

    # Process events.

    @contextlib.contextmanager
    def guard(self, process: TaskProcess) -> Iterator[None]:
        """Confine an exception to one task, which is killed and still ends."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the other tasks would die with supervisord
            self._log.critical(f"error in task {process.settings.id}: {traceback.format_exc()}")
            is_repeated = process.state == ProcessStates.UNKNOWN
            process.abort(f"killed after an error in supervisord: {error!r}")
            self._wakeup.now()
            if is_repeated or process.has_ended:
                self._descendants.discard(process.settings.id)
                self._mark_ended(process)
            else:
                with self.guard(process):
                    self._descendants.kill(process)

    def on_change(self, process: TaskProcess) -> None:
        self._sequence += 1
        process.sequence = self._sequence
        self._groups.on_change(process)
        self.notifier.notify()

    def wake_within(self, seconds: float) -> None:
        self._wakeup.within(seconds)

    def watch_descendants(self, process: TaskProcess) -> None:
        """Watch the processes that outlive the main one, and stop them unless they may stay."""
        self.listeners.repair(process.settings)
        if process.run.phase > Phase.RUNNING or not process.settings.wait_for_children:
            self._descendants.stop(process)
        else:
            self._descendants.wait(process)
        self._wakeup.now()

    def on_exit(self, process: TaskProcess) -> None:
        """Handle a reaped process. Its task ends once the descendants are gone too."""
        self._wakeup.now()  # Always needed: supervisord reaps at most 100 children per iteration.
        self._descendants.kill(process)

    def restart(self, process: TaskProcess) -> manual_restarts.PendingRestart:
        process.findings.failure = RESTARTED
        self._release(process)
        return manual_restarts.PendingRestart(partial(self.processes.get, process.settings.id))

    def _trace_all(self) -> None:
        now = time.monotonic()
        for process in self.processes.values():
            process.trace(since=now)

    def _release(self, process: TaskProcess) -> None:
        """Stop waiting for an operator to start the task again."""
        process.stopped_by_operator = False
        if self._held.discard(process.settings.id):
            self._clean_up(process)

    # The loop.

    def _run_loop(self) -> None:
        """Run supervisord's loop until it exits or reloads, and continue after any error."""
        for queue in self._queues:
            queue.open()
        try:
            while True:
                try:
                    run_loop(self._supervisord, self._groups.select_for_loop)
                except ExitNow:
                    raise
                except Exception:  # noqa: BLE001 - every task would die with supervisord
                    self._log.critical(traceback.format_exc())
                    time.sleep(_RETRY_SECONDS)
        finally:
            self._close()

    def _run_pending(self) -> None:
        deadline = time.monotonic() + _FORK_BUDGET_SECONDS
        while self._to_start and time.monotonic() < deadline:
            if process := self.processes.get(self._to_start.popleft()):
                with self.guard(process):
                    self._start_one(process)
        if self._to_start:
            self._wakeup.now()
        self.spawner.close_after_burst(self._wakeup.within)
        if (seconds := self._descendants.check()) is not None:
            self._wakeup.within(seconds)
        if self._held:
            self._wakeup.within(manual_restarts.POLL_SECONDS)
            for process in map(self._process, self._held.expired()):
                with self.guard(process):
                    self._release(process)
        for process in list(self._ending.values()):
            self._end_after_queued_work(process)
        for process in [
            process for process in map(self._process, self._to_remove) if process.has_ended
        ]:
            self.discard(process.settings.id)
            self._groups.remove(process)
        if self.shortage:
            self._check_shortage()
        self.log_forwarder.flush()

    def _start_one(self, process: TaskProcess) -> None:
        if process.run.phase is not Phase.NEW:
            return
        self._descendants.discard(process.settings.id)
        process.spawn()
        process.transition()
        if process.state == ProcessStates.FATAL:
            self._check_shortage()
            self.on_exit(process)

    def _check_shortage(self) -> None:
        now = time.monotonic()
        if now >= self._shortage_checked_at + _SHORTAGE_POLL_SECONDS:
            previous, self.shortage = self.shortage, describe_shortage()
            self._shortage_checked_at = now
            if self.shortage != previous:
                self.notifier.notify()
        if self.shortage:
            self._wakeup.within(_SHORTAGE_POLL_SECONDS)

    def _cancel_start(self, process: TaskProcess) -> None:
        process.enter(Phase.EXITED)
        process.findings.failure = process.findings.failure or "stopped before it started"
        self._clean_up(process)

    def _clean_up(self, process: TaskProcess) -> None:
        """Release the files of a task that has no processes left, and then end it."""
        task_id = process.settings.id
        if (
            process.has_ended
            or task_id in self._ending
            or self.processes.get(task_id) is not process
        ):
            return
        process.queued_work += self.log_forwarder.release(task_id)
        is_running = self._supervisord.options.mood >= SupervisorStates.RUNNING
        if process.stopped_by_operator and is_running:
            self._held.add(task_id)
            self._wakeup.now()
            return
        self.runtime_directories.release(task_id)
        if process.settings.credentials:
            ticket = self._discard_credentials(process)
            process.queued_work.append((self._credentials.queue, ticket))
        self._ending[task_id] = process
        self._end_after_queued_work(process)

    def _discard_credentials(self, process: TaskProcess) -> int:
        path = Path(process.settings.credentials)
        return self._credentials.discard(path.parent.resolve() / path.name)

    def _end_after_queued_work(self, process: TaskProcess) -> None:
        """End a task once its output is written and its secrets are deleted, unless that lags."""
        for queue, ticket in process.queued_work:
            if not queue.is_done(ticket):
                queue.request_progress()
                if not queue.is_done(ticket) and (lag := queue.lag) < _MAX_LAG_SECONDS:
                    self._wakeup.within(_MAX_LAG_SECONDS - lag)
                    return
        self._mark_ended(process)

    def _mark_ended(self, process: TaskProcess) -> None:
        self._ending.pop(process.settings.id, None)
        self.listeners.release(process.settings)
        process.enter(Phase.ENDED)
        process.group.processes.hide(process.settings.name)
        self.on_change(process)
        if process.settings.id in self._to_remove:
            self._wakeup.now()

    def _on_stopping(self, _event: Any) -> None:
        # All remaining tasks stop together; supervisord would wait for one group after another.
        stop_node_first(self._supervisord, lambda: self.stop_all(remove=False))

    def _sweep(self) -> list[TaskProcesses]:
        remaining = sweep(self.tree)
        notify.remove_sockets(self.instance)
        return remaining

    def _close(self) -> None:
        """Release everything. A reload creates a new instance in the same process."""
        with contextlib.suppress(OSError):
            self._sweep()
        self.tree.close()
        self.listeners.close()
        for process in list(self.processes.values()):
            self.discard(process.settings.id)
            if process.settings.credentials:
                self._discard_credentials(process)
        self.log_forwarder.finish()
        self.own_logs.close()
        # A reload closes and reuses all descriptors, so no thread may outlast it.
        is_reloading = self._supervisord.options.mood == SupervisorStates.RESTARTING
        deadline = time.monotonic() + _EXIT_SECONDS
        for queue in (*self.log_forwarder.queues.values(), *reversed(self._queues)):
            queue.close(None if is_reloading else max(0.0, deadline - time.monotonic()))
        self.spawner.close()
        self._logins.close()
        self.dispatchers.close()
        self.notifier.close()
        self._wakeup.close()

    def _add_queue(self, name: str) -> WorkQueue:
        self._queues.append(WorkQueue(name, self._log.critical, self._wakeup.now))
        return self._queues[-1]

    def _process(self, task_id: str) -> TaskProcess:
        process = self.processes.get(task_id)
        if process is None:
            raise LookupError(task_id)
        return process


def describe_shortage() -> str:
    """Try what a start requires, and describe the failure, if any."""
    try:
        with contextlib.ExitStack() as undo:
            for _ in range(_PIPES_PER_START):
                for descriptor in os.pipe():
                    undo.callback(os.close, descriptor)
    except OSError as error:
        return f"supervisord cannot open files: {error.strerror}"
    try:
        if (pid := os.fork()) == 0:
            os._exit(0)
    except OSError as error:
        return f"supervisord cannot fork: {error.strerror}"
    os.waitpid(pid, 0)
    return ""
