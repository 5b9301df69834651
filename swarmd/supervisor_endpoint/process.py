"""One replica as a Supervisor process."""

import asyncio
import contextlib
import errno
import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final

from supervisor import events
from supervisor.options import ProcessException
from supervisor.process import Subprocess
from supervisor.states import ProcessStates as Code

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.signals_pb2 import SignalReply, SignalRequest
from swarmd.ctl.supervisord import log_files, programs
from swarmd.ctl.supervisord.settings import find_user
from swarmd.errors import SwarmError
from swarmd.rpc.node_calls import call_node
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.replicas import failures
from swarmd.rules.replicas.state import Replica
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.rules.settings import options
from swarmd.supervisor_endpoint import states
from swarmd.supervisor_endpoint.cluster import Cluster
from swarmd.supervisor_endpoint.states import View

_ALIVE: Final = (Code.STARTING, Code.RUNNING, Code.STOPPING)
_NEWS_SECONDS: Final = 30.0  # a new endpoint sends events only for changes as recent as this
_LOG_LINES: Final = {
    Code.RUNNING: "success: {name} entered RUNNING state with pid {pid}",
    Code.BACKOFF: "exited: {name} ({error}; not expected)",
    Code.EXITED: "exited: {name} (exit status {status}; {negation}expected)",
    Code.STOPPED: "stopped: {name}",
    Code.FATAL: "gave up: {name} entered FATAL state; swarmd keeps its restart policy",
}


class Process(Subprocess):  # type: ignore[misc]
    """The attributes and events of Supervisor's class, derived from a replica."""

    config: SimpleNamespace
    pid: int

    def __init__(self, daemon_options: Any, cluster: Cluster) -> None:
        super().__init__(SimpleNamespace(options=daemon_options))
        self.view = View()
        self.is_wanted = False
        """Whether swarmd runs the replica or tries to, even if Supervisor would have given up."""
        self.is_alive = False
        """Whether it runs, or the node may still start it."""
        self.waiting_tasks: list[api.Task] = []
        """The tasks that are wanted and have not started."""
        self.starts = 0
        """How often it has become RUNNING."""
        self._cluster = cluster
        self._is_new = True

    def configure(
        self, service: api.Service, identity: supervisor_programs.Identity, member: programs.Member
    ) -> None:
        self.service, self.identity, self.member = service, identity, member
        startsecs = options.of_service(service.spec).min_uptime or 0
        self._limits = states.Limits(startsecs, identity.startretries)
        executable = "".join(member.argv[:1])
        if "/" in executable:
            executable = str(Path(member.container.dir, executable))
        vars(self.config).update(
            name=member.name,
            priority=identity.priority,
            command=shlex.quote(executable),
            get_path=lambda: member.environment.get("PATH", DEFAULT_PATH).split(":"),
        )

    @property
    def has_manager(self) -> bool:
        return self._cluster.has_manager

    @property
    def due_at(self) -> float | None:
        """The time at which it becomes RUNNING unless it exits."""
        if self.view.state in (Code.STARTING, Code.FATAL) and tasks.is_running(self.view.task):
            return states.changed_at(self.view.task) + self._limits.startsecs
        return None

    def observe(self, replica: Replica | None, history: Sequence[api.Task]) -> None:
        """Update the view, and send the events of every state since the previous one."""
        now, last = time.time(), self.view
        self.is_wanted = bool(replica and replica.slot.active)
        self.is_alive = any(task.node_id and not tasks.is_terminal(task) for task in history)
        active = replica.slot.active if replica else ()
        self.waiting_tasks = [task for task in active if not tasks.is_running(task)]
        is_held = self._cluster.is_stopping and not any(map(tasks.is_running, history))
        for task in history if last.state in (Code.STARTING, Code.RUNNING) and not is_held else ():
            if task.id == last.task.id and tasks.is_terminal(task) and self.is_wanted:
                self._show(states.of_exit(task, self._limits, last))  # it is already replaced
        view = states.of_replica(replica, history, self._limits, self.view, now)
        if is_held:
            view = View(Code.STOPPED, view.task)
        if self._is_new and now - states.changed_at(view.task) > _NEWS_SECONDS:
            self.state = view.state
        self._is_new = False
        self._show(view)
        self._locate_logs(history)

    def _show(self, view: View) -> None:
        task, has_failed = view.task, view.state in (Code.BACKOFF, Code.FATAL)
        pid = task.status.container.pid
        if self.state == Code.RUNNING and view.state in _ALIVE and pid != self.pid:
            self._enter(Code.EXITED, is_expected=False)  # a restart without a manager
        self.view, self.pid = view, pid or self.pid
        self.spawnerr = (has_failed and self._command_error()) or view.error
        self.exitstatus = 0 if has_failed else states.exit_status(task)
        uptime, is_on = failures.measured_uptime(task), not stopping.is_off(self.service.spec)
        if tasks.is_running(task):
            self.laststart = states.changed_at(task)
        elif tasks.is_terminal(task) and task.node_id and (self.laststart or is_on):
            self.laststop = states.changed_at(task)
            self.laststart = self.laststop - uptime if uptime is not None else self.laststart
        for state in states.steps(self.state, view.state):
            self.backoff = max(0, view.tries - (has_failed and state == Code.STARTING))
            self._enter(state, is_expected=not view.error)
        self.state = view.state
        self.pid = pid if view.state in _ALIVE else 0

    def _enter(self, state: int, *, is_expected: bool) -> None:
        previous, self.state = self.state, state
        self.starts += state == Code.RUNNING
        events.notify(self.event_map[state](self, previous, is_expected))
        if line := _LOG_LINES.get(state):
            text = line.format(
                name=self.config.name,
                pid=self.pid,
                error=self.spawnerr,
                status=self.exitstatus,
                negation="" if is_expected else "not ",
            )
            logger = self.config.options.logger
            (logger.info if is_expected else logger.warn)(text)

    def _command_error(self) -> str:
        try:
            self.get_execv_args()
        except ProcessException as error:
            return str(error)
        return ""

    def _locate_logs(self, history: Sequence[api.Task]) -> None:
        """Use the node's log of the last run for a stream that has no file."""
        last = max(filter(tasks.has_started, history), key=tasks.created, default=None)
        for stream in programs.STREAMS:
            saved = last and str(self._cluster.state_dir.tasks / last.id / f"{stream}.log")
            path = self.member.logs.get(stream, saved) if stream in self.identity.streams else None
            if path and saved and not os.path.exists(path) and os.path.realpath(path) != path:  # noqa: PTH110
                path = saved  # it is behind a link that the node does not follow
            setattr(self.config, f"{stream}_logfile", path)

    def transition(self) -> None:
        """Do nothing, because the node starts and restarts the process."""

    def signal(self, number: int) -> str | None:
        task = self.view.task
        request = SignalRequest(task_ids=[task.id], signal=number).SerializeToString()
        try:
            reply = self._cluster.call(
                lambda control: call_node(control.channel, task.node_id, "signal", request)
            )
        except SwarmError as error:
            return str(error)
        return SignalReply.FromString(reply).errors.get(task.id)

    def write(self, data: bytes) -> None:
        """Write to standard input. Only the other thread has the rights to open its pipe."""
        try:
            self._cluster.call(lambda _: asyncio.to_thread(_send_input, self.pid, data))
        except (SwarmError, OSError) as error:
            raise OSError(errno.EPIPE, str(error)) from error

    def reopenlogs(self) -> None:
        """Create missing files now, with supervisord's mode. The node would use its own."""
        for path in set(self.member.logs.values()):
            log_files.create_file(path, find_user(self.member.container.user).uid)

    def removelogs(self) -> None:
        user = find_user(self.member.container.user)
        for path in set(self.member.logs.values()):
            log_files.clear(path, user.uid)


def _send_input(pid: int, data: bytes) -> None:
    with contextlib.ExitStack() as stack:
        stack.callback(os.close, found := os.open(f"/proc/{pid}/fd/0", os.O_PATH))
        path = Path(f"/proc/self/fd/{found}")
        if not str(path.readlink()).startswith("pipe:"):  # the program can put any file there
            raise BrokenPipeError
        stack.callback(os.close, pipe := os.open(path, os.O_WRONLY | os.O_NONBLOCK))
        if os.write(pipe, data) < len(data):
            raise BlockingIOError
