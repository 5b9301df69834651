"""What supervisord holds for one run of a task, and the processes that it forks with that."""

import contextlib
import os
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from swarmd.system.processes.task_marks import INSTANCE_VARIABLE, TASK_VARIABLE
from swarmd.system.sandbox.mount_plan import socket_rule
from workers.agent.executors.supervisor.cgroup import CgroupTree, TaskCgroup
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.executors.supervisor.plugin.listeners import Listeners
from workers.agent.executors.supervisor.plugin.notify import NotifySocket
from workers.agent.executors.supervisor.plugin.spawner import Spawner
from workers.agent.executors.supervisor.plugin.stop_command import StopCommand
from workers.agent.spawn.network_namespace import NetworkNamespace
from workers.agent.spawn.setup import Descriptors


class ExecPipe:
    """The dispatcher of the close-on-exec pipe. `on_close` receives a startup error, or ""."""

    def __init__(self, descriptor: int, on_close: Callable[[int, str], None]) -> None:
        self._descriptor = descriptor
        self._on_close: Callable[[int, str], None] | None = on_close

    def readable(self) -> bool:
        return self._on_close is not None

    def writable(self) -> bool:
        return False

    def handle_read_event(self) -> None:
        with contextlib.suppress(BlockingIOError):  # The child writes at most once.
            self.close(os.read(self._descriptor, 4096).decode(errors="replace"))

    def handle_error(self) -> None:
        self.close()

    def close(self, error: str = "") -> None:
        on_close, self._on_close = self._on_close, None
        if on_close:
            on_close(self._descriptor, error)
            os.close(self._descriptor)


class TaskResources:
    """The cgroup, namespaces and channels of a run."""

    def __init__(self, settings: ProgramSettings, instance: str) -> None:
        self._settings = settings
        self._instance = instance
        self.cgroup: TaskCgroup | None = None
        self.exec_pipe: ExecPipe | None = None
        self.notify: NotifySocket | None = None
        self.stop_command: StopCommand | None = None
        self._network: NetworkNamespace | None = None
        self._init_pipe: int | None = None  # Closing it ends the sandbox's PID namespace.
        self._sockets: tuple[int, ...] = ()

    @property
    def has_executed(self) -> bool:
        return self.exec_pipe is not None and not self.exec_pipe.readable()

    @property
    def cgroup_files(self) -> list[str]:
        return self.cgroup.join_files() if self.cgroup else []

    def acquire(self, listeners: Listeners, tree: CgroupTree) -> None:
        """Create what the main process enters or inherits, or raise OSError."""
        self._sockets = listeners.acquire(self._settings)
        self.cgroup = tree.create(self._settings.id, self._settings.limits)
        self._network = NetworkNamespace() if self._settings.network_setup else None

    def fork(self, spawner: Spawner, pipes: dict[str, int]) -> int:
        """Start the main process and return its PID, or raise OSError."""
        names = ("stdin", "stdout", "stderr", "exec")
        stdin, stdout, stderr, errors = (pipes[f"child_{name}"] for name in names)
        descriptors = Descriptors(stdin, stdout, stderr, errors, self._sockets)
        if self._settings.socket_stdin:
            descriptors = Descriptors(self._sockets[0], stdout, stderr, errors)
        if not self._settings.sandbox:
            return spawner.start(self.child().setup(), descriptors)
        reader, self._init_pipe = os.pipe()
        try:
            return spawner.start(self.child().setup(), descriptors, reader)
        finally:
            os.close(reader)

    def child(self) -> Child:
        """Describe a process of this run."""
        settings = self._settings
        variables = {TASK_VARIABLE: settings.id, INSTANCE_VARIABLE: self._instance}
        if self.notify:
            variables["NOTIFY_SOCKET"] = self.notify.path
            if settings.path_rules or settings.mounts:  # They may hide its directory.
                rules = [*settings.path_rules, socket_rule(self.notify.path)]
                settings = replace(settings, path_rules=rules)
        if settings.watchdog:
            variables["WATCHDOG_USEC"] = str(round(settings.watchdog * 1e6))
        return Child(
            settings,
            variables,
            self.cgroup_files,
            os.getpid(),
            network=self._network.path if self._network else "",
            sets_up_network=not self.has_executed,
        )

    def close_stop_command(self) -> None:
        if self.stop_command:
            self.stop_command.close()
            self.stop_command = None

    def close(self) -> None:
        """Release everything but the cgroup, which `Descendants` removes."""
        self.close_stop_command()
        if self._init_pipe is not None:
            os.close(self._init_pipe)
            self._init_pipe = None
        for channel in (self.exec_pipe, self.notify, self._network):
            if channel:
                channel.close()
        self.notify = self._network = None


def open_pipes(undo: contextlib.ExitStack, stdin_open: bool) -> dict[str, Any]:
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
