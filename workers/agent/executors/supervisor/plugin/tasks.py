"""The registry of tasks in one supervisord, and their pending work.

Slow work is spread over iterations of supervisord's loop. Forking has a time budget per iteration,
so that RPCs are served and children are reaped while a large batch is starting.
"""

import atexit
import contextlib
import os
import secrets
import signal
import time
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Final

from supervisor import events
from supervisor.states import RUNNING_STATES, ProcessStates, SupervisorStates

from swarmd.system.trees import remove_tree
from workers.agent.executors.errors import RestartRequestedError
from workers.agent.executors.supervisor.cgroup import CgroupTree
from workers.agent.executors.supervisor.leftovers import (
    find_processes,
    kill_processes,
    orphans,
    sweep,
)
from workers.agent.executors.supervisor.messages import Changes, HostInfo, ProgramSettings
from workers.agent.executors.supervisor.plugin import manual_restarts
from workers.agent.executors.supervisor.plugin.log_forwarder import LogForwarder
from workers.agent.executors.supervisor.plugin.notifier import ChangeNotifier
from workers.agent.executors.supervisor.plugin.runtime_directories import RuntimeDirectories
from workers.agent.executors.supervisor.plugin.shutdown import stop_node_first
from workers.agent.executors.supervisor.plugin.task import (
    TaskConfig,
    TaskGroup,
    TaskGroupConfig,
    TaskProcess,
)
from workers.agent.executors.supervisor.plugin.wakeup import Wakeup
from workers.agent.executors.supervisor.plugin.zygote import Zygote

_FORK_BUDGET_SECONDS: Final = 0.05  # Per loop iteration.
_RECHECK_SECONDS: Final = 0.01
_DESCENDANT_POLL_SECONDS: Final = 0.1  # For processes that outlive a stopping task's main process.
_BACKGROUND_SECONDS: Final = 0.5  # The same for running tasks, which may continue for months.
_KILL_TIMEOUT: Final = 2.0  # Only a process that is stuck in the kernel takes longer.


class Tasks:
    """All tasks by ID, in the order they were added."""

    _current: ClassVar["Tasks | None"] = None

    def __init__(self, supervisord: Any, instance: str) -> None:
        if Tasks._current:
            Tasks._current.abandon()  # A reload creates a new instance in the same process.
        Tasks._current = self
        self._supervisord = supervisord
        self._log = supervisord.options.logger
        self.instance = instance
        self.boot = secrets.token_hex(8)
        self.tree = CgroupTree.detect(instance)
        self.zygote = Zygote()
        self.runtime_directories = RuntimeDirectories()
        self.processes: dict[str, TaskProcess] = {}
        self.notifier = ChangeNotifier()
        self._sequence = 0
        self._to_start: deque[str] = deque()
        self._stopping: dict[str, set[int]] = {}  # Task ID -> descendants already signalled.
        self._background: dict[str, float] = {}  # Task ID -> time of the next check.
        self._settling: dict[str, float] = {}  # Task ID -> deadline for its processes to die.
        self._to_remove: set[str] = set()
        self._held = manual_restarts.HeldTasks(supervisord)
        self._sweep()
        self._wakeup = Wakeup(self._run_pending, self._log)
        self.log_forwarder = LogForwarder(self._wakeup.within, self._log.warn)
        self._exclude_from_updates()
        events.subscribe(events.SupervisorStoppingEvent, self._on_stopping)
        atexit.register(self._clean_up)

    def abandon(self) -> None:
        """Drop the descriptors without closing them: supervisord has closed and reused them."""
        atexit.unregister(self._clean_up)
        self._wakeup.abandon()
        self.zygote.abandon()
        self.notifier.abandon()
        self.log_forwarder.abandon()

    def info(self, version: str) -> HostInfo:
        return HostInfo(
            version=version,
            pid=os.getpid(),
            uid=os.getuid(),
            boot=self.boot,
            unavailable=self.tree.unavailable,
        )

    def changes(self, boot: str, number: int) -> Changes:
        whole = boot != self.boot
        changed = [
            process for process in self.processes.values() if whole or process.sequence > number
        ]
        statuses = [process.status() for process in changed]
        return Changes(boot=self.boot, number=self._sequence, whole=whole, programs=statuses)

    # Requests from the agent. All are idempotent.

    def add(self, settings: ProgramSettings) -> None:
        if settings.id in self.processes:
            return
        group = self._group(settings.group)
        config = TaskConfig(self._supervisord.options, settings, self)
        process = config.make_process(group)
        group.config.process_configs.append(config)
        group.processes[settings.name] = process
        self.processes[settings.id] = process
        self.on_change(process)

    def start(self, task_id: str) -> None:
        process = self._process(task_id)
        if not process.laststart and not process.settled and task_id not in self._to_start:
            self._to_start.append(task_id)
            self._wakeup.now()

    def stop(self, task_id: str) -> None:
        process = self._process(task_id)
        self._release(process)
        if process.state in RUNNING_STATES:
            process.shut_down()
            self._wakeup.within(process.settings.grace_seconds + _RECHECK_SECONDS)
        elif not process.laststart:
            self._cancel_start(process)

    def kill(self, task_id: str) -> None:
        process = self._process(task_id)
        self._release(process)
        if process.state in (*RUNNING_STATES, ProcessStates.STOPPING):
            process.kill(signal.SIGKILL)
        elif not process.laststart:
            self._cancel_start(process)

    def remove(self, task_id: str) -> None:
        with contextlib.suppress(LookupError):
            self.kill(task_id)
            self._to_remove.add(task_id)
            self._wakeup.now()

    def stop_all(self, *, remove: bool) -> None:
        for task_id in list(self.processes):
            self.stop(task_id)
        if remove:
            self._to_remove.update(self.processes)
            self._wakeup.now()

    def discard(self, task_id: str) -> None:
        self.processes.pop(task_id, None)
        self._stopping.pop(task_id, None)
        self._background.pop(task_id, None)
        self._settling.pop(task_id, None)
        self._held.discard(task_id)
        self.runtime_directories.release(task_id)
        self.log_forwarder.release(task_id)
        self._to_remove.discard(task_id)

    # Process events and background work.

    def on_change(self, process: TaskProcess) -> None:
        self._sequence += 1
        process.sequence = self._sequence
        self.notifier.notify()
        if process.state == ProcessStates.STOPPING and process.settings.id in self._background:
            del self._background[process.settings.id]
            self._stopping[process.settings.id] = set()
            self._wakeup.now()

    def watch_descendants(self, process: TaskProcess) -> bool:
        """Watch the processes that outlive the main one, and stop them if the task is stopping."""
        if process.cgroup and process.cgroup.is_empty():
            return False
        if process.state == ProcessStates.STOPPING:
            self._stopping[process.settings.id] = set()
        else:  # Delay the first check: a child's environment is unreadable during exec.
            self._background[process.settings.id] = time.monotonic() + _DESCENDANT_POLL_SECONDS
        self._wakeup.now()
        return True

    def on_exit(self, process: TaskProcess) -> None:
        """Handle a reaped process. Its task ends once the descendants are gone too."""
        self._background.pop(process.settings.id, None)
        self._settling[process.settings.id] = time.monotonic() + _KILL_TIMEOUT
        if process.cgroup and process.cgroup.is_empty():
            self._settle({process.settings.id})
        self._wakeup.now()  # Always needed: supervisord reaps at most 100 children per iteration.

    def restart(self, process: TaskProcess) -> manual_restarts.PendingRestart:
        process.failure = RestartRequestedError.MESSAGE
        self._release(process)
        return manual_restarts.PendingRestart(partial(self.processes.get, process.settings.id))

    def _release(self, process: TaskProcess) -> None:
        """Stop waiting for an operator to start the task again."""
        process.stopped_by_operator = False
        if self._held.discard(process.settings.id):
            self._mark_ended(process)

    def _run_pending(self) -> None:
        deadline = time.monotonic() + _FORK_BUDGET_SECONDS
        while self._to_start and time.monotonic() < deadline:
            self._start_one(self._to_start.popleft())
        self._check_background()
        self.log_forwarder.flush()
        self._stop_descendants()
        self._settle(set(self._settling))
        if self._held:
            for task_id in self._held.expired():
                self._release(self.processes[task_id])
            self._wakeup.within(manual_restarts.POLL_SECONDS)
        for task_id in [task_id for task_id in self._to_remove if self._is_removable(task_id)]:
            self._drop(self.processes[task_id])
        if self._to_start:
            self._wakeup.now()
        if self._settling:
            self._wakeup.within(_RECHECK_SECONDS)

    def _start_one(self, task_id: str) -> None:
        process = self.processes.get(task_id)
        if process is None or process.laststart or process.settled:
            return
        process.spawn()
        process.transition()
        if process.state == ProcessStates.FATAL:
            self.on_exit(process)

    def _check_background(self) -> None:
        """End the wait-for-children tasks whose last process has exited."""
        now = time.monotonic()
        due = [task_id for task_id, when in self._background.items() if when <= now]
        for process, pids in self._members(due):
            if not pids:
                process.finalize()
                continue
            # Align the checks, so that all tasks share one wake-up.
            next_check = (now // _BACKGROUND_SECONDS + 1) * _BACKGROUND_SECONDS
            self._background[process.settings.id] = next_check
            if process.pid not in pids:  # Report and signal a live PID, never a reused one.
                process.pid = min(orphans(pids))
                self.on_change(process)
        if self._background:
            self._wakeup.within(max(min(self._background.values()) - now, _RECHECK_SECONDS))

    def _members(self, task_ids: Iterable[str]) -> Iterator[tuple[TaskProcess, list[int]]]:
        """Yield each task with its PIDs. One scan of /proc serves all tasks without a cgroup."""
        processes = [self.processes[task_id] for task_id in task_ids]
        scanned = (
            []
            if all(process.cgroup for process in processes)
            else list(find_processes(self.instance))
        )
        for process in processes:
            if process.cgroup:
                yield process, process.cgroup.members()
            else:
                yield process, [pid for pid, task_id in scanned if task_id == process.settings.id]

    def _stop_descendants(self) -> None:
        """Send the stop signal to each remaining process that has no parent in its task.

        A parent is expected to stop its own children, so they are signalled only after it exits.
        """
        for process, pids in self._members(self._stopping):
            task_id = process.settings.id
            if not pids or process.is_killed:
                del self._stopping[task_id]
                process.finalize()
            else:
                self._send_stop_signal(orphans(pids) - self._stopping[task_id], process)
        if self._stopping:
            self._wakeup.within(_DESCENDANT_POLL_SECONDS)

    def _send_stop_signal(self, pids: set[int], process: TaskProcess) -> None:
        self._stopping[process.settings.id] |= pids
        for pid in pids:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, process.settings.stop_signal)

    def _settle(self, task_ids: set[str]) -> None:
        """Kill the tasks' remaining processes, and mark the tasks that have none as ended."""
        untracked = {task_id for task_id in task_ids if self.processes[task_id].cgroup is None}
        busy = kill_processes(self.instance, untracked) if untracked else set()
        for task_id in task_ids:
            process = self.processes[task_id]
            gone = self._is_gone(process) if process.cgroup else task_id not in busy
            if gone or time.monotonic() > self._settling[task_id]:
                if not gone:
                    self._log.warn(f"a process of task {task_id} cannot be killed")
                del self._settling[task_id]
                self._mark_ended(process)

    def _is_gone(self, process: TaskProcess) -> bool:
        group = process.cgroup
        if group is None:
            return True
        if not group.is_empty():
            group.kill()
            return False
        process.out_of_memory = process.out_of_memory or group.out_of_memory()
        return group.remove()

    def _mark_ended(self, process: TaskProcess) -> None:
        self.log_forwarder.release(process.settings.id)
        is_running = self._supervisord.options.mood >= SupervisorStates.RUNNING
        if process.stopped_by_operator and is_running:
            self._held.add(process.settings.id)
            self._wakeup.now()
            return
        process.settled = True
        process.group.processes.hide(process.settings.name)
        self.runtime_directories.release(process.settings.id)
        if process.settings.credentials:
            remove_tree(Path(process.settings.credentials))  # On a tmpfs, so it does not block.
        self.on_change(process)
        if process.settings.id in self._to_remove:
            self._wakeup.now()

    def _cancel_start(self, process: TaskProcess) -> None:
        process.failure = process.failure or "stopped before it started"
        self._mark_ended(process)

    def _is_removable(self, task_id: str) -> bool:
        process = self.processes[task_id]
        return process.settled or not process.laststart

    def _drop(self, process: TaskProcess) -> None:
        group = process.group
        group.processes.discard(process.settings.name)
        group.config.process_configs.remove(process.config)
        self.discard(process.settings.id)
        if not group.processes and not group.processes.ended:
            self._supervisord.remove_process_group(group.config.name)

    def _on_stopping(self, _event: Any) -> None:
        # All remaining tasks stop together; supervisord would wait for one group after another.
        stop_node_first(self._supervisord, lambda: self.stop_all(remove=False))

    def _sweep(self) -> None:
        if not sweep(self.instance, self.tree):
            self._log.warn("a process left by an earlier run cannot be killed")

    def _clean_up(self) -> None:
        self._sweep()
        self.tree.close()
        self.log_forwarder.finish()
        for task_id in self.processes:
            self.runtime_directories.release(task_id)

    def _process(self, task_id: str) -> TaskProcess:
        process = self.processes.get(task_id)
        if process is None:
            raise LookupError(task_id)
        return process

    def _group(self, name: str) -> TaskGroup:
        groups = self._supervisord.process_groups
        while name in groups and not isinstance(groups[name], TaskGroup):
            name += "-tasks"  # A program in supervisord's configuration uses this name.
        if name not in groups:
            config = TaskGroupConfig(self._supervisord.options, name, self.discard)
            self._supervisord.add_process_group(config)
        group: TaskGroup = groups[name]
        return group

    def _exclude_from_updates(self) -> None:
        """Prevent `supervisorctl update` from removing task groups, which are in no config file."""
        compare = self._supervisord.diff_to_active

        def diff_without_tasks() -> tuple[list[Any], list[Any], list[Any]]:
            added, changed, removed = compare()
            return (
                added,
                changed,
                [config for config in removed if not isinstance(config, TaskGroupConfig)],
            )

        self._supervisord.diff_to_active = diff_without_tasks
