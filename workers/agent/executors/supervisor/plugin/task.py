"""The Supervisor subclasses that represent a task: its config and its process.

Supervisor provides the state machine and the stop signal. A task differs from an ordinary program
in three ways: it runs only once, it is running as soon as exec succeeds, and it has ended only when
all its descendants have exited.
"""

import contextlib
import math
import os
import shlex
import signal
import time
from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol

from supervisor.events import ProcessCommunicationStderrEvent, ProcessCommunicationStdoutEvent
from supervisor.options import ProcessConfig
from supervisor.process import Subprocess
from supervisor.states import ProcessStates, getProcessStateDescription

from workers.agent.executors.errors import killed_message
from workers.agent.executors.supervisor import main_process
from workers.agent.executors.supervisor.cgroup import CgroupTree, TaskCgroup
from workers.agent.executors.supervisor.leftovers import (
    INSTANCE_VARIABLE,
    TASK_VARIABLE,
    oldest_orphan,
)
from workers.agent.executors.supervisor.messages import ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.plugin import pid_namespace
from workers.agent.executors.supervisor.plugin.child import (
    HANDLED_SIGNALS,
    Child,
    Descriptors,
    reset_signals,
)
from workers.agent.executors.supervisor.plugin.listeners import Listeners
from workers.agent.executors.supervisor.plugin.log_forwarder import LogForwarder
from workers.agent.executors.supervisor.plugin.manual_restarts import PendingRestart
from workers.agent.executors.supervisor.plugin.mount_plan import socket_rule
from workers.agent.executors.supervisor.plugin.network_namespace import NetworkNamespace
from workers.agent.executors.supervisor.plugin.notify import NotifySocket
from workers.agent.executors.supervisor.plugin.output import TaskOutput
from workers.agent.executors.supervisor.plugin.process_table import EVENTS
from workers.agent.executors.supervisor.plugin.runtime_directories import RuntimeDirectories
from workers.agent.executors.supervisor.plugin.stop_command import StopCommand
from workers.agent.executors.supervisor.plugin.work_queue import WorkQueue
from workers.agent.executors.supervisor.plugin.zygote import NoZygoteError, Zygote

_MAX_TIMER_SECONDS: Final = 3600.0
_SIGNAL_BASE: Final = 128
PRIORITY: Final = 999  # supervisor's default
KILL_TIMEOUT: Final = 2.0  # Only a process that is stuck in the kernel takes longer.
# The end of the grace period is reserved for the stop signal, in case the stop command hangs.
_SIGNAL_SHARE: Final = 0.2
_MAX_SIGNAL_SECONDS: Final = 10.0


class TaskOptions:
    """A proxy for supervisord's options with a replaceable `fork`.

    Its `kill` also reaches a child that has not created its process group yet. If a signal is
    not permitted, the process keeps its state, which Supervisor would change to UNKNOWN.
    """

    is_denied = False

    def __init__(self, options: Any) -> None:
        self._options = options

    def __getattr__(self, name: str) -> Any:
        return getattr(self._options, name)

    def warn(self, message: str) -> None:
        self._options.logger.warn(message)  # noqa: G010 - Supervisor's logger

    def kill(self, pid: int, signum: int) -> None:
        try:
            try:
                os.kill(pid, signum)
            except ProcessLookupError:
                os.kill(abs(pid), signum)
        except PermissionError as error:
            self.is_denied = True
            self.warn(f"cannot send signal {signum} to {abs(pid)}: {error.strerror}")


class Owner(Protocol):
    """The part of the task registry that a process depends on."""

    instance: str
    tree: CgroupTree
    zygote: Zygote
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

    def watch_descendants(self, process: "TaskProcess") -> bool:
        """Return whether the reaped process may have descendants, and watch them if so.

        The process's `finalize` is called when they have exited.
        """

    def on_exit(self, process: "TaskProcess") -> None:
        """Record that the process was reaped and its process group was sent SIGKILL."""

    def restart(self, process: "TaskProcess") -> PendingRestart:
        """Ask the agent to run a task again that an operator has stopped."""


class TaskConfig(ProcessConfig):  # type: ignore[misc]
    """A task's settings as a Supervisor process configuration."""

    def __init__(self, options: Any, settings: ProgramSettings, owner: Owner) -> None:
        self.settings = settings
        self.owner = owner
        streams: dict[str, Any] = {}
        for stream, path in (("stdout", settings.stdout), ("stderr", settings.stderr)):
            streams |= {
                f"{stream}_logfile": path or None,
                f"{stream}_logfile_maxbytes": settings.log_bytes,
                f"{stream}_logfile_backups": settings.log_backups,
                f"{stream}_capture_maxbytes": 0,
                f"{stream}_events_enabled": False,
                f"{stream}_syslog": False,
            }
        super().__init__(
            TaskOptions(options),
            name=settings.name,
            command=shlex.join(settings.argv),
            uid=None,
            directory=settings.directory,
            umask=None,
            priority=PRIORITY,
            autostart=False,
            autorestart=False,
            startsecs=0,
            startretries=0,
            stopsignal=settings.stop_signal,
            stopwaitsecs=settings.grace_seconds,
            stopasgroup=settings.stop_as_group,
            killasgroup=True,
            exitcodes=settings.exit_codes,
            redirect_stderr=False,
            **streams,
        )

    def make_process(self, group: Any = None) -> "TaskProcess":
        process = TaskProcess(self)
        process.group = group
        return process

    def make_dispatchers(self, process: "TaskProcess") -> tuple[dict[int, Any], dict[str, Any]]:
        """Create the output dispatchers and a pipe that reports the result of exec."""
        with contextlib.ExitStack() as undo:
            pipes = _open_pipes(undo, self.settings.stdin_open)
            out, err, result = pipes["stdout"], pipes["stderr"], pipes["exec"]
            dispatchers: dict[int, Any] = {
                out: TaskOutput(process, ProcessCommunicationStdoutEvent, out),
                err: TaskOutput(process, ProcessCommunicationStderrEvent, err),
                result: ExecDispatcher(process, result),
            }
            if self.settings.notify or self.settings.watchdog:
                process.notify = NotifySocket(
                    self.settings, self.owner.instance, process.is_own_sender, process.announce_main
                )
                dispatchers[process.notify.fileno()] = process.notify
            if self.settings.stop_command:
                process.stop_command = StopCommand(process.on_stop_command_exit)
                process.stop_command.add_output(pipes["child_stdout"])
                process.stop_command.add_output(pipes["child_stderr"])
            process.exec_pipe = dispatchers[result]
            undo.pop_all()
        return dispatchers, pipes


def _open_pipes(undo: contextlib.ExitStack, stdin_open: bool) -> dict[str, Any]:
    pipes: dict[str, Any] = {"stdin": None}
    for name in ("stdout", "stderr", "exec"):
        pipes[name], pipes[f"child_{name}"] = reader, writer = os.pipe()
        undo.callback(os.close, reader)
        undo.callback(os.close, writer)
        os.set_blocking(reader, False)
    if stdin_open:
        pipes["child_stdin"], pipes["stdin"] = reader, writer = os.pipe()
        undo.callback(os.close, writer)
    else:
        reader = pipes["child_stdin"] = os.open(os.devnull, os.O_RDONLY)
    undo.callback(os.close, reader)
    return pipes


class ExecDispatcher:
    """The reader of the close-on-exec pipe. Any text in the pipe is a startup error."""

    def __init__(self, process: "TaskProcess", descriptor: int) -> None:
        self.process = process
        self.descriptor = descriptor
        self.closed = False

    def readable(self) -> bool:
        return not self.closed

    def writable(self) -> bool:
        return False

    def handle_read_event(self) -> None:
        try:
            text = os.read(self.descriptor, 4096)
        except BlockingIOError:
            return
        self.process.failure += text.decode(errors="replace")
        self.close()  # The child writes at most once.

    def handle_error(self) -> None:
        self.close()

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            os.close(self.descriptor)
            # Unregister now, because the descriptor number will be reused.
            self.process.dispatchers.pop(self.descriptor, None)
            self.process.exec_finished = True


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

    def __init__(self, config: TaskConfig) -> None:
        super().__init__(config)
        self.settings = config.settings
        self.cgroup: TaskCgroup | None = None
        self.sequence = 0  # The sequence number of its latest change.
        self.exec_pipe: ExecDispatcher | None = None
        self.exec_finished = False
        self.notify: NotifySocket | None = None
        self.network: NetworkNamespace | None = None
        self._init_pipe: int | None = None  # Closing it ends the sandbox's PID namespace.
        self._sockets: tuple[int, ...] = ()
        self.parent = 0
        self.wait_status = 0
        self.is_killed = False
        self.failure = ""
        self.settled = False  # True once all of its processes are gone.
        self.out_of_memory = ""
        self.queued_work: list[tuple[WorkQueue, int]] = []  # Tickets to wait for before it ends.
        self._kill_at = math.inf  # Monotonic, unlike Supervisor's own deadline.
        self.stop_command: StopCommand | None = None
        self._signal_at = math.inf  # The deadline of a running stop command.
        self._stop_problems: list[str] = []
        self._announced_pid = 0
        self._watchdog_failure = ""
        self._reaped_pid = 0
        self.survivors: list[int] = []  # The processes left after the main one exited by itself.
        self._state_at_exit = ProcessStates.RUNNING

    @property
    def is_reaped(self) -> bool:
        return bool(self._reaped_pid)

    @property
    def is_running_stop_command(self) -> bool:
        return self._signal_at < math.inf

    def spawn(self) -> int | None:
        """Fork and exec, at most once. The result of exec arrives in a later loop iteration."""
        if self.stopped_by_operator and not self.settled:
            self.pending_restart = self.config.owner.restart(self)
            return None
        if self.laststart or self.settled:
            self.spawnerr = "a task runs only once"
            return None
        signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED_SIGNALS)
        try:
            pid = self._spawn()
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED_SIGNALS)
        if pid is None:
            self.failure = self.spawnerr or "cannot fork"
        return pid

    def stop(self) -> str | None:
        """Stop the process for a client of supervisord, such as supervisorctl."""
        self.stopped_by_operator = True
        message: str | None = None
        with self.config.owner.guard(self):
            message = super().stop()
        return message  # noqa: RET504 - the guard may suppress an exception

    def shut_down(self) -> None:
        """Stop the process for good."""
        super().stop()

    def get_state(self) -> int:
        return self.pending_restart.state(self) if self.pending_restart else int(self.state)

    def _spawn(self) -> int | None:
        with contextlib.suppress(OSError):  # Running matters more than recording it.
            Path(self.settings.started_mark).touch()
        try:
            self.config.owner.runtime_directories.acquire(self.settings)
            self._sockets = self.config.owner.listeners.acquire(self.settings)
            self.cgroup = self.config.owner.tree.create(self.settings.id, self.settings.limits)
            self.network = NetworkNamespace() if self.settings.network_setup else None
        except OSError as error:
            self._fail(f"setup failed: {error}")
            return None
        self.parent = os.getpid()
        self.config.options.fork = self._fork
        pid: int | None = super().spawn()
        del self.config.options.fork  # Reference cycles would keep finished tasks in memory.
        if writer := self.pipes.pop("child_exec", None):
            os.close(writer)
        if pid is None:
            self._close_channels()
            self.pipes, self.dispatchers = {}, {}
        return pid

    def _fail(self, reason: str) -> None:
        self.laststart = time.time()
        self.record_spawnerr(reason)
        self.change_state(ProcessStates.STARTING)
        self.change_state(ProcessStates.BACKOFF)

    def get_execv_args(self) -> tuple[str, list[str]]:
        # The agent has resolved the file, and exec reports any remaining problem.
        return self.settings.file, self.settings.argv

    def _fork(self) -> int:
        if not self.settings.sandbox:
            return self._fork_child()
        reader, self._init_pipe = os.pipe()
        try:
            return self._fork_child(reader)
        finally:
            os.close(reader)

    def _fork_child(self, *init_pipe: int) -> int:
        zygote: Zygote = self.config.owner.zygote
        try:
            return zygote.fork(self._build_child(), self._child_descriptors(), *init_pipe)
        except NoZygoteError as error:
            message = "forking task %(task)s without the zygote: %(reason)s"
            self.config.options.logger.debug(message, task=self.settings.id, reason=str(error))
            return pid_namespace.fork_into_new(os.fork, *init_pipe) if init_pipe else os.fork()

    def _spawn_as_child(self, _file: str, _argv: list[str]) -> None:
        reset_signals()
        self._build_child().run(self._child_descriptors())

    def _build_child(self) -> Child:
        variables = {TASK_VARIABLE: self.settings.id, INSTANCE_VARIABLE: self.config.owner.instance}
        settings = self.settings
        if self.notify:
            variables["NOTIFY_SOCKET"] = self.notify.path
            if settings.path_rules or settings.mounts:  # They may hide its directory.
                rules = [*settings.path_rules, socket_rule(self.notify.path)]
                settings = replace(settings, path_rules=rules)
        if self.settings.watchdog:
            variables["WATCHDOG_USEC"] = str(round(self.settings.watchdog * 1e6))
        cgroup_files = self.cgroup.join_files() if self.cgroup else []
        network = self.network.path if self.network else ""
        return Child(
            settings,
            variables,
            cgroup_files,
            self.parent,
            network=network,
            sets_up_network=not self.exec_finished,
        )

    def _child_descriptors(self) -> Descriptors:
        names = ("stdin", "stdout", "stderr", "exec")
        stdin, stdout, stderr, errors = (self.pipes[f"child_{name}"] for name in names)
        if self.settings.socket_stdin:
            return Descriptors(self._sockets[0], stdout, stderr, errors)
        return Descriptors(stdin, stdout, stderr, errors, self._sockets)

    def change_state(self, new_state: int, expected: bool = True) -> bool:
        changed: bool = super().change_state(new_state, expected)
        self.config.owner.on_change(self)
        return changed

    def transition(self) -> None:
        if self.state == ProcessStates.STOPPING:
            now = time.monotonic()
            if now >= self._signal_at:
                self._end_stop_command("timed out")
            elif now >= self._kill_at:
                self._kill_overdue()
            self.config.owner.wake_within(min(self._signal_at, self._kill_at) - now)
        elif self.state != ProcessStates.STARTING:
            super().transition()
        elif self.notify and not self.notify.is_ready:
            if self.notify.has_timed_out():
                self._fail_unready(f"within the notify timeout ({self.settings.notify_timeout:g}s)")
                self.shut_down()
        elif self.exec_finished:
            super().transition()
        if self.settings.watchdog and self.state == ProcessStates.RUNNING:
            self._check_watchdog()

    def _check_watchdog(self) -> None:
        """Report an expired watchdog. The agent withdraws the task before it stops it."""
        assert self.notify is not None
        if (failure := self.notify.watchdog_failure()) != self._watchdog_failure:
            self._watchdog_failure = failure
            self.config.owner.on_change(self)
        if not failure:
            self.config.owner.wake_within(min(self.notify.watchdog_remaining, _MAX_TIMER_SECONDS))

    def _kill_overdue(self) -> None:
        if self.is_killed and self.config.options.is_denied:
            self.abort(f"supervisord is not permitted to signal process {self.pid}")
            self.config.owner.on_exit(self)
        else:
            self.config.options.warn(f"killing {self.config.name} ({self.pid}) with SIGKILL")
            if not self.is_killed and (seconds := self.settings.grace_seconds):
                subject = "child processes were " if self.is_reaped else ""
                self._stop_problems.append(subject + killed_message(seconds))
            self.kill(signal.SIGKILL)

    def is_own_sender(self, pid: int, uid: int) -> bool:
        """Return whether a notification comes from this task, its user or root.

        The PID alone is not enough, because a helper process may have exited since it sent one.
        """
        if pid == self.pid or uid in (0, self.settings.uid):
            return True
        return self.cgroup is not None and pid in self.cgroup.members()

    def announce_main(self, pid: int) -> None:
        if pid != self._announced_pid:
            self._announced_pid = pid
            self.config.owner.on_change(self)

    def _fail_unready(self, when: str) -> None:
        if self.notify and not self.notify.is_ready and not self.failure:
            status = f"; last status: {self.notify.status}" if self.notify.status else ""
            self.failure = f"the process did not send READY=1 {when}{status}"

    def drain(self) -> None:
        for dispatcher in list(self.dispatchers.values()):  # The exec pipe removes itself.
            is_paused = isinstance(dispatcher, TaskOutput) and not dispatcher.closed
            if is_paused or dispatcher.readable():
                dispatcher.handle_read_event()

    def kill(self, sig: int) -> str | None:
        # As in systemd, a program that never became ready gets only the signal.
        is_stop = self.administrative_stop and self.state == ProcessStates.RUNNING
        command = self.stop_command if is_stop else None
        is_kill = sig == signal.SIGKILL and not command
        seconds = KILL_TIMEOUT if is_kill else self.settings.grace_seconds
        self._kill_at = time.monotonic() + seconds
        if is_kill:
            self.is_killed = True
            self._close_stop_command()
            if self.cgroup:
                self.cgroup.kill()
            if self.is_reaped:
                self.finalize()
                return None
        if not (command or self.is_reaped):
            message: str | None = super().kill(sig)
            return message
        self.killing = True
        self.change_state(ProcessStates.STOPPING)
        if command:
            self._start_stop_command(command)
        else:
            self._send_stop_signal()
        return None

    def _start_stop_command(self, command: StopCommand) -> None:
        settings = self.settings
        has_mounts = settings.mounts or settings.path_rules
        context = replace(self._build_child(), sees_mounts_of=self.pid if has_mounts else 0)
        try:
            command.start(main_process.shell_command(settings.stop_command, context, self.status()))
        except OSError as error:
            self._end_stop_command(f"could not start: {error.strerror}")
            return
        self.config.options.pidhistory[command.pid] = command
        reserve = min(settings.grace_seconds * _SIGNAL_SHARE, _MAX_SIGNAL_SECONDS)
        self._signal_at = self._kill_at - reserve

    def on_stop_command_exit(self, code: int) -> None:
        with self.config.owner.guard(self):
            code = code if code >= 0 else _SIGNAL_BASE - code
            self._end_stop_command(f"exited with {code}" if code else "")

    def _end_stop_command(self, failure: str) -> None:
        if failure:
            self._stop_problems.append(f"the stop command {failure}")
        self._close_stop_command()
        self._send_stop_signal()

    def _close_stop_command(self) -> None:
        if self.stop_command:
            self.stop_command.close()
        self.stop_command, self._signal_at = None, math.inf

    def _send_stop_signal(self) -> None:
        if not self.is_reaped:
            target = -self.pid if self.settings.stop_as_group else self.pid
            self.config.options.kill(target, self.settings.stop_signal)
        elif not self.config.owner.watch_descendants(self):  # The owner signals those that remain.
            self.finalize()

    def record_remaining(self, pids: list[int]) -> None:
        """Record the processes that outlive the main one, and begin their grace period."""
        if self.killing or pids == self.survivors:
            return
        if not self.survivors:
            if not self.wait_status:
                self._fail_unready("before it exited")
            # Not through `change_state`: event listeners must see an exit, not a requested stop.
            self._state_at_exit, self.state = self.state, ProcessStates.STOPPING
            self._kill_at = time.monotonic() + self.settings.grace_seconds
        self.survivors, self.pid = pids, oldest_orphan(pids)
        self.config.owner.on_change(self)

    def finish(self, _pid: int, sts: int) -> None:
        """Handle the exit of the main process. supervisord calls this after reaping it."""
        if not self.pid:
            return  # It was aborted.
        self.wait_status = sts
        self._reaped_pid = self.pid
        if self.is_running_stop_command:
            return
        with self.config.owner.guard(self):
            if self.is_killed or not self.config.owner.watch_descendants(self):
                self.finalize()

    def finalize(self) -> None:
        """Kill the remaining process group and record the exit, unless that is already done."""
        if not self.pid:
            return
        groups = {self.pid, self._reaped_pid or self.pid}
        if main_process.exists(self._reaped_pid):  # Another process has its number by now.
            groups.remove(self._reaped_pid)
        for group in groups:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(group, signal.SIGKILL)
        if self.survivors:
            self.state, self.survivors = self._state_at_exit, []
        self._close_stop_command()
        dispatchers = list(self.dispatchers.values())
        super().finish(self.pid, self.wait_status)
        self._close_logs(dispatchers)
        if self.state == ProcessStates.EXITED and not self.wait_status:
            self._fail_unready("before it exited")
        self._close_channels()
        self.config.owner.on_exit(self)

    def abort(self, reason: str) -> None:
        """Kill the process group and leave the state machine, whatever its state. Never raises."""
        if self.state == ProcessStates.UNKNOWN or self.settled:
            return
        pid, pipes, dispatchers = self.pid, self.pipes, self.dispatchers
        self.failure, self.state = reason, ProcessStates.UNKNOWN
        self.pid, self.pipes, self.dispatchers = 0, {}, {}
        self.laststart, self.laststop = self.laststart or time.time(), time.time()
        if not self.is_reaped:
            self.wait_status = signal.SIGKILL
        steps = (
            lambda: pid and self.config.options.kill(-pid, signal.SIGKILL),
            lambda: self._close_logs(dispatchers.values()),
            self._close_channels,
            lambda: self.config.options.close_parent_pipes(pipes),
        )
        for step in steps:
            with contextlib.suppress(Exception):
                step()

    def _close_logs(self, dispatchers: Iterable[Any]) -> None:
        outputs = (item for item in dispatchers if isinstance(item, TaskOutput))
        self.queued_work += [(self.config.owner.log_queue, item.close_log()) for item in outputs]

    def _close_channels(self) -> None:
        self._close_stop_command()
        if self._init_pipe is not None:
            os.close(self._init_pipe)
            self._init_pipe = None
        if self.exec_pipe:
            self.exec_pipe.close()
            self.exec_pipe = None
        if self.notify:
            self.notify.close()
        if self.network:
            self.network.close()
            self.network = None

    def status(self) -> ProgramStatus:
        signum = os.WTERMSIG(self.wait_status) if os.WIFSIGNALED(self.wait_status) else 0
        code = _SIGNAL_BASE + signum if signum else os.WEXITSTATUS(self.wait_status)
        return ProgramStatus(
            id=self.settings.id,
            namespec=f"{self.group.config.name}:{self.settings.name}",
            state=getProcessStateDescription(self.state),
            pid=self.pid,
            started=bool(self.laststart),
            ended=self.settled,
            exit_code=code,
            signal=signum,
            out_of_memory=self.out_of_memory,
            failure=self.failure,
            started_at=self.laststart,
            ended_at=self.laststop,
            cgroups=self.cgroup.join_files() if self.cgroup else [],
            announced_pid=self._announced_pid,
            survivors=self.survivors,
            stop_problem="; ".join(self._stop_problems),
            watchdog_failure=self._watchdog_failure,
        )
