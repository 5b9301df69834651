"""Resolve a task's spec against this host, for its program and for further processes in it."""

import asyncio
import contextlib
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.common.clock import Clock
from swarmd.rules import supervisor_programs
from swarmd.rules.runtime import confinement
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.rules.settings import options
from swarmd.state.stack_units import StackUnit
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.state.task_dirs import TaskDirs
from swarmd.state.unit_view import UnitView
from swarmd.system.sandbox.mount_plan import host_path
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import GoneError, TemporaryError
from workers.agent.executors.exec import ExecProcess
from workers.agent.executors.health import HealthCheck
from workers.agent.executors.path_calls import STALL_SECONDS, TaskCalls, shared
from workers.agent.executors.supervisor import (
    activation,
    directories,
    exec_process,
    lookup,
    program,
    sandbox,
)
from workers.agent.executors.supervisor.checks import build_child
from workers.agent.executors.supervisor.credentials import TaskCredentials
from workers.agent.executors.supervisor.host import ProcessHost
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.log_targets import check_files
from workers.agent.executors.supervisor.messages import (
    HostInfo,
    LogTarget,
    ProgramSettings,
    ProgramStatus,
)
from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.executors.supervisor.sandbox_host import SandboxHost
from workers.agent.executors.supervisor.task_files import TaskFiles
from workers.agent.executors.supervisor.task_network import TaskNetwork
from workers.common.reconcile import report_problem

_COMMAND_SECONDS: Final = 10.0  # A client is waiting.
_WRITABLE_RELEASE: Final = (
    "its release is writable, because swarmd cannot create mounts and root ignores file modes:"
    " set its user, or set artifact_read_only to false"
)

Expand = Callable[[api.Task, int], api.ContainerSpec]


@dataclass(frozen=True, slots=True)
class Plan:
    """A task's spec, resolved against this host."""

    container: api.ContainerSpec
    settings: ProgramSettings
    context: lookup.TaskContext


class Planner:
    """The part of a controller that accesses the task's paths and users, and so may hang."""

    def __init__(
        self,
        task: api.Task,
        directory: Path,
        link: Link,
        calls: TaskCalls,
        *,
        system: ProcessHost,
        expand: Expand,
        log_targets: Callable[[api.Task], list[LogTarget]],
        dirs: TaskDirs,
        credentials: TaskCredentials,
        network: TaskNetwork,
        sandbox_host: SandboxHost,
        volumes: Sequence[MountedVolume],
        files: TaskFiles | None,
    ) -> None:
        self._task = task
        self._directory = directory
        self._state_dir = dirs.disk
        self._started_mark = dirs.volatile.tasks / task.id / program.STARTED_MARKER
        self._link = link
        self._calls = calls
        self._system = system
        self._expand = expand if files is None else files.wrap(expand)
        self._log_targets = log_targets
        self._credentials = credentials
        self._network = network
        self._sandbox_host = sandbox_host
        self._volumes = volumes
        self._files = files
        self.current: Plan | None = None
        """The plan of the task's program, or None if an earlier agent prepared it."""

    def update(self, task: api.Task) -> None:
        self._task = task

    async def install_files(self) -> None:
        """Provide the task's artifact and data directory, if it has them."""
        if (files := self._files) is None:
            return
        plan = await self._calls.run(self._resolve, await self._host())
        await asyncio.to_thread(self._make_directories)
        container, settings, account = plan.container, plan.settings, plan.context.account
        if (inputs := files.setup_inputs(container)) is not None:
            names = options.of_task(self._task).artifact_setup_env
            named = {k: v for k, v in plan.context.secret_variables.items() if k in names}
            container, context = inputs, lookup.TaskContext(account, secret_variables=named)
            environment = program.environment(self._task, container, context, settings.credentials)
            settings = replace(settings, environment=environment)
        if self._network.is_private:  # The host's name server may be on its loopback interface.
            settings = replace(settings, mounts=await self._calls.run(self._network.mounts, 0))
            await self._isolate()
        await files.prepare(settings, partial(self._credentials.write, container, account))

    async def plan(self) -> Plan:
        """Plan a new program and create its directories, or raise RejectedError."""
        plan, view = await self._calls.run(self._prepare_files, await self._host())
        settings, warning = await check_files(plan.settings, self._calls, view)
        if self._has_read_only_release() and not (settings.uid or settings.path_rules):
            warning = warning or _WRITABLE_RELEASE
        self.warn(warning)
        return replace(plan, settings=settings)

    def warn(self, text: str) -> None:
        """Show a warning about the task in the node's status, or clear it with ""."""
        message = text and f"{self._task.service_annotations.name}: {text}"
        report_problem(ProblemKind.TASKS, message, source=f"task {self._task.id}")

    def starting(self) -> AbstractAsyncContextManager[None]:
        """If the program is slow to start, report any of its paths that does not respond."""
        if self.current is None:
            return contextlib.nullcontext()
        settings, rules = self.current.settings, self.current.settings.path_rules
        paths = [settings.directory, settings.file, *(rule.target for rule in rules)]
        sources = [source for source, *_ in settings.mounts]
        return self._calls.probing(sources + [host_path(rules, path) for path in paths])

    async def adopt(self, status: ProgramStatus, seconds: float | None = None) -> Plan:
        """Rebuild the plan of a running task, without checking that it could start now."""
        return await self._calls.run(self._adopt, await self._host(), status.pid, seconds=seconds)

    async def reset(self) -> None:
        """Allow the task to run again."""
        with contextlib.suppress(OSError):
            await asyncio.to_thread(self._started_mark.unlink)
        self.current = None

    async def context(self, status: ProgramStatus, seconds: float = _COMMAND_SECONDS) -> Child:
        """Describe another process in the running task, or raise HungPathError."""
        client, host = await self._link.wait_connected(), await self._host()
        plan = self.current = self.current or await self.adopt(status, seconds)
        has_mounts = program.has_volumes(plan.container) or self._network.uses_service_dns

        def describe() -> Child:
            child = self._system.in_task(
                plan.settings,
                status,
                supervisord=client.url,
                has_mounts=has_mounts and not host.uid,
            )
            is_private = self._network.is_private
            return replace(child, network=f"/proc/{status.pid}/ns/net") if is_private else child

        return await self._calls.run(describe, seconds=seconds)

    async def check_child(self, check: HealthCheck, status: ProgramStatus) -> Child:
        """Describe a health check's process. RejectedError and HungPathError fail the check."""
        # This has no time limit: a running task no longer needs its env file or its user's entry.
        self.current = self.current or await self.adopt(status)
        seconds = max(check.timeout, STALL_SECONDS)
        context = await self.context(status, seconds)
        return await self._calls.run(build_child, check, context, seconds=seconds)

    async def exec(self, request: ExecRequest, status: ProgramStatus) -> ExecProcess:
        """Start a command in the running task."""
        context, host = await self.context(status), await self._host()
        mode, child = await self._calls.run(
            exec_process.apply_request, context, request, host.uid, seconds=_COMMAND_SECONDS
        )
        return await exec_process.start(mode, child, request, status.pid)

    async def follow_paths(self, clock: Clock) -> None:
        """Keep a sandbox's paths current until cancelled."""

        async def describe() -> Child:
            return await self.context(await self._link.wait(self._task.id, lambda _: True))

        await self._system.follow_paths(describe, self._calls, clock)

    async def _host(self) -> HostInfo:
        await self._link.wait_connected()
        assert self._link.info is not None
        return self._link.info

    async def _isolate(self) -> None:
        await self._network.isolate((await self._link.wait_connected()).url)

    def _resolve(self, host: HostInfo) -> Plan:
        """Resolve the spec against this host, except for its command and mounts. Blocks."""
        self._network.allocate_port()
        container = self._expand(self._task, self._network.port)
        program.check(self._task, container)
        service = options.of_task(self._task)
        inputs = self._task.spec.container, service, host  # No template affects the result.
        context = shared("context", inputs, partial(self._look_up, container, host))
        context = replace(context, secret_variables=self._credentials.variables(container))
        settings = self._settings(container, context, host.unavailable)
        if self._network.is_private:
            self._system.check_namespaces(host)
            settings = replace(settings, network_setup=self._network.setup_script())
        self._system.prepare_directories(container, service, settings)
        if targets := self._log_targets(self._task):
            settings = replace(settings, log_targets=targets)
        return Plan(container, settings, context)

    def _look_up(self, container: api.ContainerSpec, host: HostInfo) -> lookup.TaskContext:
        if level := confinement.level_of(self._task):
            self._sandbox_host.prepare(level)
        return self._system.look_up(container, options.of_task(self._task), host)

    def _prepare_files(self, host: HostInfo) -> tuple[Plan, UnitView]:
        """Resolve the spec against this host and create the task's directory. Blocks."""
        plan = self._resolve(host)
        container, settings, context = plan.container, plan.settings, plan.context
        file = self._system.find_command(settings, context)
        rank = supervisor_programs.rank_of(self._task) if settings.path_rules else None
        view = UnitView(self._state_dir, rank and StackUnit.read(self._state_dir, rank.stack))
        settings = activation.add_sockets(settings, options.of_task(self._task), host.uid, view)
        mounts = program.mounts(container, self._volumes, host.uid)
        self._make_directories()
        mounts += self._network.mounts(host.uid)
        return Plan(container, replace(settings, file=file, mounts=mounts), context), view

    def _adopt(self, host: HostInfo, pid: int) -> Plan:
        container = self._expand(self._task, self._network.port)
        try:
            context = self._system.look_up(container, options.of_task(self._task), host, pid)
        except OSError as error:
            raise TemporaryError(f"cannot inspect process {pid}: {error.strerror}") from error
        context = replace(context, secret_variables=self._credentials.saved_variables())
        return Plan(container, self._settings(container, context, {}), context)

    def _settings(
        self, container: api.ContainerSpec, context: lookup.TaskContext, unavailable: dict[str, str]
    ) -> ProgramSettings:
        settings = program.settings(
            self._task,
            container,
            context,
            directory=self._directory,
            started_mark=self._started_mark,
            credentials=self._credentials.directory(),
            unavailable=unavailable,
            port=self._network.port,
        )
        service = options.of_task(self._task)
        if service.stop_command:
            settings = replace(settings, stop_command=service.stop_command)
        if variables := self._network.environment():
            settings = replace(settings, environment=variables | settings.environment)
        if confinement.level_of(self._task):
            return sandbox.confine(settings, container, service, self._paths())
        if self._has_read_only_release() and shared("mounts", (), self._sandbox_host.has_mounts):
            rules = sandbox.release_rules(self._task.id, service, self._paths())
            return replace(settings, path_rules=list(rules))
        return settings

    def _has_read_only_release(self) -> bool:
        service = options.of_task(self._task)
        return service.artifact_read_only and service.artifact is not None

    def _paths(self) -> sandbox.Paths:
        service, files = options.of_task(self._task), self._files
        writable = [directory.path for directory in directories.of_service(service)]
        return replace(
            shared("paths", (), self._sandbox_host.paths),
            release=files.release_path if files else "",
            writable=[*writable, files.data_path] if files else writable,
        )

    def _make_directories(self) -> None:
        """Create the task's directories if possible. A task can run without them."""
        if os.path.exists(self._started_mark):  # noqa: PTH110 - never raises
            raise GoneError(tasks.engine_lost_message(self._task.id))  # Never run twice.
        with contextlib.suppress(OSError):
            self._started_mark.parent.mkdir(PRIVATE_DIR, exist_ok=True)
