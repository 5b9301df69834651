"""A task as a Supervisor process, which takes the actions that `run_steps` chooses.

A task differs from an ordinary program in three ways: it runs only once, it is running as soon as
exec succeeds, and it has ended only when all its descendants have exited. Supervisor's own state
is kept up to date for its clients and event listeners.
"""

import contextlib
import math
import os
import signal
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Protocol

from supervisor.events import ProcessCommunicationStderrEvent, ProcessCommunicationStdoutEvent
from supervisor.process import Subprocess
from supervisor.states import ProcessStates, getProcessStateDescription

from swarmd.system.processes import cgroup_files, proc_stat
from swarmd.system.processes.task_marks import Mark
from swarmd.system.processes.task_processes import (
    RECENT_SECONDS,
    TaskProcesses,
    describe_stuck,
    is_su,
    oldest_orphan,
)
from workers.agent.executors.errors import killed_message
from workers.agent.executors.supervisor import main_process
from workers.agent.executors.supervisor.cgroup import CgroupTree
from workers.agent.executors.supervisor.messages import ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.plugin import run_steps
from workers.agent.executors.supervisor.plugin.dispatchers import Dispatchers
from workers.agent.executors.supervisor.plugin.listeners import Listeners
from workers.agent.executors.supervisor.plugin.log_forwarder import LogForwarder
from workers.agent.executors.supervisor.plugin.manual_restarts import PendingRestart
from workers.agent.executors.supervisor.plugin.notify import NotifySocket
from workers.agent.executors.supervisor.plugin.output import TaskOutput
from workers.agent.executors.supervisor.plugin.process_table import EVENTS
from workers.agent.executors.supervisor.plugin.run_steps import Action, Event, Phase, Run
from workers.agent.executors.supervisor.plugin.runtime_directories import RuntimeDirectories
from workers.agent.executors.supervisor.plugin.spared import OutputSink, Spared
from workers.agent.executors.supervisor.plugin.spawner import Spawner
from workers.agent.executors.supervisor.plugin.stop_command import StopCommand
from workers.agent.executors.supervisor.plugin.task_config import TaskConfig
from workers.agent.executors.supervisor.plugin.task_resources import (
    ExecPipe,
    TaskResources,
    open_pipes,
)
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue

_MAX_TIMER_SECONDS: Final = 3600.0
_SIGNAL_BASE: Final = 128


class Owner(Protocol):
    """The part of the task registry that a process depends on."""

    instance: str
    tree: CgroupTree
    spawner: Spawner
    dispatchers: Dispatchers
    runtime_directories: RuntimeDirectories
    listeners: Listeners
    log_queue: WorkQueue
    log_forwarder: LogForwarder

    def guard(self, process: "TaskProcess") -> AbstractContextManager[None]:
        """Confine an exception to this task. Every entry from supervisord's loop needs this."""

    def on_change(self, process: "TaskProcess") -> None:
        """Record that the process's state has changed."""

    def wake_within(self, seconds: float) -> None:
        """Run supervisord's loop again within this time."""

    def watch_descendants(self, process: "TaskProcess") -> None:
        """Watch the descendants of the reaped process, which receives ALL_EXITED after them."""

    def on_exit(self, process: "TaskProcess") -> None:
        """Record that the process was reaped, and kill what is left of its task."""

    def restart(self, process: "TaskProcess") -> PendingRestart:
        """Ask the agent to run a task again that an operator has stopped."""


@dataclass(slots=True)
class Findings:
    """What the agent learns about a run besides its state; see `ProgramStatus`."""

    wait_status: int = 0
    failure: str = ""
    out_of_memory: str = ""
    announced_pid: int = 0
    watchdog_failure: str = ""
    survivors: list[int] = field(default_factory=list)
    stop_problems: list[str] = field(default_factory=list)
    stuck: str = ""
    has_daemon: bool = False


class TaskProcess(Subprocess):  # type: ignore[misc]
    """The single run of a task."""

    pid: int
    state: int
    laststart: float
    pipes: dict[str, int]
    dispatchers: dict[int, Any]
    event_map = EVENTS
    stopped_by_operator = False  # through supervisord's own API instead of by the agent
    pending_restart: PendingRestart | None = None
    spared: Spared | None = None
    has_forked = False

    def __init__(self, options: Any, settings: ProgramSettings, owner: Owner) -> None:
        super().__init__(TaskConfig(options, settings))
        self.settings = settings
        self.owner = owner
        self.run = Run(
            settings.grace_seconds,
            has_stop_command=bool(settings.stop_command),
            stops_with_kill=settings.stop_signal == signal.SIGKILL,
        )
        self.resources = TaskResources(settings, owner.instance)
        mark = Mark.of(settings.id, owner.instance, settings.stop_signal)
        self.members = TaskProcesses(mark, uid=settings.uid)
        self.findings = Findings()
        self.queued_work: list[tuple[WorkQueue, int]] = []  # Tickets to wait for before it ends.
        self.sequence = 0  # The sequence number of its latest change.
        self._announced_state = self.state

    @property
    def has_ended(self) -> bool:
        return self.run.phase is Phase.ENDED

    def handle(self, event: Event) -> None:
        is_stop = event in (Event.STOP, Event.KILL) and self.run.phase <= Phase.RUNNING
        if is_stop and self.spared and not self.spared.survives_stop:
            self.spared = None
        if is_stop:
            self.trace(since=time.monotonic() - RECENT_SECONDS)
        self.run, action = run_steps.next_step(self.run, event, time.monotonic())
        if action is not None:
            self._ACTIONS[action](self)

    def enter(self, phase: Phase) -> None:
        self.run = self.run.enter(phase, time.monotonic())

    def trace(self, since: float) -> None:
        """Find the processes that only their parents connect with the task, before those exit."""
        if self.has_forked and not self.has_ended:
            with contextlib.suppress(OSError):
                self.members.find(since)

    def record_stuck(self, pids: list[int]) -> None:
        """Record the processes that remain after SIGKILL."""
        stuck = describe_stuck(pids, self.settings.group) if pids else ""
        if stuck != self.findings.stuck:
            self.findings.stuck = stuck
            self.owner.on_change(self)

    def record_remaining(self, pids: list[int]) -> None:
        """Record the processes that outlive a main process that exited by itself."""
        self.handle(Event.CHILDREN_REMAIN)
        if not self.killing and pids != self.findings.survivors:
            self.findings.survivors, self.pid = pids, oldest_orphan(pids)
            self.owner.on_change(self)

    def abort(self, reason: str) -> None:
        """Leave the state machine, whatever its state. The owner kills the rest. Never raises."""
        if self.state == ProcessStates.UNKNOWN or self.has_ended:
            return
        self.enter(Phase.EXITED)
        pid, pipes, dispatchers = self.pid, self.pipes, self.dispatchers
        self.findings.failure, self.state = reason, ProcessStates.UNKNOWN
        self.pid, self.pipes, self.dispatchers = 0, {}, {}
        self.laststart, self.laststop = self.laststart or time.time(), time.time()
        if not self.run.reaped_pid:
            self.findings.wait_status = signal.SIGKILL
        steps = (
            lambda: (
                pid and not self.run.reaped_pid and self.config.options.kill(-pid, signal.SIGKILL)
            ),
            lambda: self.owner.dispatchers.remove(dispatchers),
            lambda: self._close_logs(dispatchers.values()),
            self.resources.close,
            lambda: self.config.options.close_parent_pipes(pipes),
        )
        for step in steps:
            with contextlib.suppress(Exception):
                step()

    def status(self) -> ProgramStatus:
        findings = self.findings
        code = os.waitstatus_to_exitcode(findings.wait_status)
        return ProgramStatus(
            id=self.settings.id,
            namespec=f"{self.group.config.name}:{self.settings.name}",
            state=getProcessStateDescription(self.state),
            pid=self.pid,
            started=bool(self.laststart),
            ended=self.has_ended,
            exit_code=_as_in_shell(code),
            signal=max(0, -code),
            out_of_memory=findings.out_of_memory,
            failure=findings.failure,
            started_at=self.laststart,
            ended_at=self.laststop,
            cgroups=self.resources.cgroup_files,
            announced_pid=findings.announced_pid,
            survivors=findings.survivors,
            has_daemon=findings.has_daemon,
            stop_problem="; ".join(findings.stop_problems),
            watchdog_failure=findings.watchdog_failure,
        )

    # The methods that Supervisor calls.

    def spawn(self) -> int | None:
        """Fork and exec, at most once. The result of exec arrives in a later loop iteration."""
        if self.stopped_by_operator and not self.has_ended:
            self.pending_restart = self.owner.restart(self)
            return None
        if self.run.phase is not Phase.NEW:
            self.spawnerr = "a task runs only once"
            return None
        self.enter(Phase.STARTING)
        if (pid := self._spawn()) is None:
            self.enter(Phase.EXITED)
            self.resources.close()
            self.pipes, self.dispatchers = {}, {}
            self.findings.failure = self.spawnerr or "cannot fork"
        self.owner.dispatchers.add(self.dispatchers)
        return pid

    def get_execv_args(self) -> tuple[str, list[str]]:
        # The agent has resolved the file, and exec reports any remaining problem.
        return self.settings.file, self.settings.argv

    def make_dispatchers(self) -> tuple[dict[int, Any], dict[str, Any]]:
        """Create the output dispatchers and a pipe that reports the result of exec."""
        settings, resources = self.settings, self.resources
        with contextlib.ExitStack() as undo:
            pipes = open_pipes(undo, settings.stdin_open)
            out, err, result = pipes["stdout"], pipes["stderr"], pipes["exec"]
            dispatchers: dict[int, Any] = {
                out: TaskOutput(self, ProcessCommunicationStdoutEvent, out),
                err: TaskOutput(self, ProcessCommunicationStderrEvent, err),
            }
            if settings.notify or settings.watchdog:
                resources.notify = NotifySocket(
                    settings, self.owner.instance, self._is_own_sender, self._announce_main
                )
                dispatchers[resources.notify.fileno()] = resources.notify
            if settings.stop_command:
                resources.stop_command = StopCommand(self._on_stop_command_exit)
                resources.stop_command.add_output(pipes["child_stdout"])
                resources.stop_command.add_output(pipes["child_stderr"])
            dispatchers[result] = resources.exec_pipe = ExecPipe(result, self._on_exec)
            undo.pop_all()
        return dispatchers, pipes

    def stop(self) -> None:
        """Stop the process for a client of supervisord, such as supervisorctl."""
        self.stopped_by_operator = True
        with self.owner.guard(self):
            self.handle(Event.STOP)

    def get_state(self) -> int:
        return self.pending_restart.state(self) if self.pending_restart else int(self.state)

    def change_state(self, new_state: int, expected: bool = True) -> None:
        super().change_state(new_state, expected)
        self._announced_state = new_state
        self.owner.on_change(self)

    def transition(self) -> None:
        if self.run.phase is Phase.STARTING:
            self._check_ready()
        elif self.state == ProcessStates.BACKOFF:
            super().transition()  # It gives up.
        elif time.monotonic() >= self.run.deadline:
            self.handle(Event.DEADLINE)
        if self.run.deadline < math.inf:
            self.owner.wake_within(self.run.deadline - time.monotonic())
        elif self.settings.watchdog and self.run.phase is Phase.RUNNING:
            self._check_watchdog()

    def drain(self) -> None:
        for dispatcher in list(self.dispatchers.values()):  # The exec pipe removes itself.
            is_paused = isinstance(dispatcher, TaskOutput) and not dispatcher.closed
            if is_paused or dispatcher.readable():
                dispatcher.handle_read_event()

    def finish(self, _pid: int, sts: int) -> None:
        """Handle the exit of the main process, which supervisord has reaped."""
        if self.run.phase < Phase.EXITED:  # Otherwise, it was aborted.
            self.findings.wait_status = sts
            self.run = replace(self.run, reaped_pid=self.pid)
            with self.owner.guard(self):
                self.handle(Event.MAIN_EXITED)

    # The sources of events and findings.

    def _spawn(self) -> int | None:
        with contextlib.suppress(OSError):  # Running matters more than recording it.
            Path(self.settings.started_mark).touch()
        try:
            self.owner.runtime_directories.acquire(self.settings)
            self.resources.acquire(self.owner.listeners, self.owner.tree)
        except OSError as error:
            self.laststart = time.time()
            self.record_spawnerr(f"setup failed: {error}")
            self.change_state(ProcessStates.STARTING)
            self.change_state(ProcessStates.BACKOFF)
            return None
        self.config.options.fork = self._fork
        pid: int | None = super().spawn()
        del self.config.options.fork  # Reference cycles would keep finished tasks in memory.
        if writer := self.pipes.pop("child_exec", None):
            os.close(writer)
        return pid

    def _fork(self) -> int:
        self.has_forked = True  # Even after an error, a child may exist.
        self.members.cgroup = self.resources.cgroup.path if self.resources.cgroup else None
        pid = self.resources.fork(self.owner.spawner, self.pipes)
        with contextlib.suppress(OSError):
            self.members.add(pid)
        return pid

    def _on_exec(self, descriptor: int, error: str) -> None:
        self.owner.dispatchers.remove([descriptor])
        self.dispatchers.pop(descriptor, None)  # Its number will be reused.
        self.findings.failure += error

    def _check_ready(self) -> None:
        notify = self.resources.notify
        if notify and not notify.is_ready:
            if notify.has_timed_out():
                self._fail_unready(f"within the notify timeout ({self.settings.notify_timeout:g}s)")
                self.handle(Event.STOP)
        elif self.resources.has_executed:
            self.handle(Event.READY)

    def _check_watchdog(self) -> None:
        """Report an expired watchdog. The agent withdraws the task before it stops it."""
        notify = self.resources.notify
        assert notify is not None
        if (failure := notify.watchdog_failure()) != self.findings.watchdog_failure:
            self.findings.watchdog_failure = failure
            self.owner.on_change(self)
        if not failure:
            self.owner.wake_within(min(notify.watchdog_remaining, _MAX_TIMER_SECONDS))

    def _is_own_sender(self, pid: int, uid: int) -> bool:
        """Return whether a notification comes from this task, its user or root.

        The PID alone is not enough, because a helper process may have exited since it sent one.
        """
        if pid == self.pid or uid in (0, self.settings.uid):
            return True
        return self.members.cgroup is not None and pid in cgroup_files.members(self.members.cgroup)

    def _announce_main(self, pid: int) -> None:
        if pid != self.findings.announced_pid:
            self.findings.announced_pid = pid
            self.owner.on_change(self)

    def _fail_unready(self, when: str) -> None:
        notify, findings = self.resources.notify, self.findings
        if notify and not (notify.is_ready or findings.failure):
            status = f"; last status: {notify.status}" if notify.status else ""
            findings.failure = f"the process did not send READY=1 {when}{status}"

    def _on_stop_command_exit(self, code: int) -> None:
        if code:
            self.findings.stop_problems.append(f"the stop command exited with {_as_in_shell(code)}")
        with self.owner.guard(self):
            self.handle(Event.COMMAND_ENDED)

    # The actions.

    def _report_running(self) -> None:
        self.change_state(ProcessStates.RUNNING)
        message = f"success: {self.config.name} entered RUNNING state"
        self.config.options.logger.info(message)

    def _run_stop_command(self) -> None:
        settings, command = self.settings, self.resources.stop_command
        assert command is not None
        self._report_stopping()
        has_mounts = settings.mounts or settings.path_rules
        context = replace(self.resources.child(), sees_mounts_of=self.pid if has_mounts else 0)
        try:
            command.start(main_process.shell_command(settings.stop_command, context, self.status()))
        except OSError as error:
            problem = f"the stop command could not start: {error.strerror}"
            self.findings.stop_problems.append(problem)
            self.handle(Event.COMMAND_ENDED)
        else:
            self.config.options.pidhistory[command.pid] = command

    def _cancel_stop_command(self) -> None:
        self.findings.stop_problems.append("the stop command timed out")
        self._signal()

    def _signal(self) -> None:
        self.resources.close_stop_command()
        self._report_stopping()
        if self.run.reaped_pid:
            self._follow_children()  # The owner signals those that remain.
        elif is_su(self.pid):
            self.members.stop(self.members.find(), all_at_once=self.settings.stop_as_group)
        else:
            is_suspended = proc_stat.is_suspended(self.pid)
            self._send(self.settings.stop_signal, to_group=self.settings.stop_as_group)
            if is_suspended:  # Otherwise, it could not run its handler.
                self._send(signal.SIGCONT, to_group=True)

    def _follow_children(self) -> None:
        self.owner.watch_descendants(self)

    def _stop_children(self) -> None:
        if not self.findings.wait_status:
            self._fail_unready("before it exited")
        # Not through `change_state`: event listeners must see an exit, not a requested stop.
        self.state = ProcessStates.STOPPING
        self.owner.on_change(self)

    def _kill(self) -> None:
        self.resources.close_stop_command()
        if self.resources.cgroup and not self.spared:
            self.resources.cgroup.kill()
        if self.run.reaped_pid:
            self.handle(Event.ALL_EXITED)
        else:
            self._report_stopping()
            self._send(signal.SIGKILL, to_group=not self.spared)

    def _kill_overdue(self) -> None:
        self.config.options.warn(f"killing {self.config.name} ({self.pid}) with SIGKILL")
        if seconds := self.settings.grace_seconds:
            subject = "child processes were " if self.run.reaped_pid else ""
            self.findings.stop_problems.append(subject + killed_message(seconds))
        self._kill()

    def _kill_again(self) -> None:
        self.record_stuck([self.pid])
        self._kill()

    def _finalize(self) -> None:
        """Record the exit. The owner kills any process that remains."""
        self.state, self.findings.survivors = self._announced_state, []
        self.resources.close_stop_command()
        self.owner.dispatchers.remove(self.dispatchers)
        dispatchers = list(self.dispatchers.values())
        for stream in ("stdout", "stderr") if self.spared else ():
            OutputSink(self.pipes[stream], self.owner.dispatchers)
        super().finish(self.pid, self.findings.wait_status)
        self._close_logs(dispatchers)
        if self.state == ProcessStates.EXITED and not self.findings.wait_status:
            self._fail_unready("before it exited")
        self.resources.close()
        self.owner.on_exit(self)

    def _report_stopping(self) -> None:
        self.killing = self.administrative_stop = True
        self.change_state(ProcessStates.STOPPING)

    def _send(self, signum: int, *, to_group: bool) -> None:
        self.config.options.kill(-self.pid if to_group else self.pid, signum)

    def _close_logs(self, dispatchers: Iterable[Any]) -> None:
        outputs = (item for item in dispatchers if isinstance(item, TaskOutput))
        self.queued_work += [(self.owner.log_queue, item.close_log()) for item in outputs]

    _ACTIONS: Final[dict[Action, Callable[["TaskProcess"], None]]] = {
        Action.REPORT_RUNNING: _report_running,
        Action.RUN_STOP_COMMAND: _run_stop_command,
        Action.CANCEL_STOP_COMMAND: _cancel_stop_command,
        Action.SIGNAL: _signal,
        Action.FOLLOW_CHILDREN: _follow_children,
        Action.STOP_CHILDREN: _stop_children,
        Action.KILL: _kill,
        Action.KILL_OVERDUE: _kill_overdue,
        Action.KILL_AGAIN: _kill_again,
        Action.FINALIZE: _finalize,
    }


def _as_in_shell(exit_code: int) -> int:
    return exit_code if exit_code >= 0 else _SIGNAL_BASE - exit_code
