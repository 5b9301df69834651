"""The `ProcessHost` of a simulated host, and the real executor on top of it."""

import asyncio
import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.config import NodeConfig
from swarmd.rules.runtime import replica_data
from swarmd.rules.runtime.confinement import Level
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from workers.agent.common.problems import Problems
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import RejectedError, TemporaryError
from workers.agent.executors.path_calls import Call, PathCalls, TaskCalls
from workers.agent.executors.supervisor.account import Account
from workers.agent.executors.supervisor.checks import Checks
from workers.agent.executors.supervisor.controller import SupervisorController
from workers.agent.executors.supervisor.credentials import Credential, CredentialStore
from workers.agent.executors.supervisor.executor import SupervisorExecutor
from workers.agent.executors.supervisor.host import ProcessHost
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.lookup import TaskContext
from workers.agent.executors.supervisor.messages import ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.executors.supervisor.port_allocator import PortAllocator
from workers.agent.executors.supervisor.sandbox_host import SandboxHost
from workers.agent.executors.supervisor.task_files import TaskFiles
from workers.simulation.engine import Engine
from workers.simulation.fakes.supervisord import UID, SimulatedClient, Supervisord
from workers.simulation.fakes.threads import Blocked, ThreadPool

_ADDRESS: Final = "supervisor:///simulated"


class _Checks(Checks):
    """The real client of a simulated check runner."""

    def __init__(self, engine: Engine) -> None:
        super().__init__()
        self._engine = engine

    async def _request(self, child: Child, seconds: float) -> dict[str, Any]:
        passed = await self._engine.probe(child.settings.id, seconds)
        return {"is_late": passed is None, "why_not": "", "code": int(not passed), "said": ""}


class _Credentials(CredentialStore):
    """Keeps the files in the engine, which checks them when a process starts."""

    def __init__(self, engine: Engine) -> None:
        self._files = engine.credentials
        self._written = set()

    def directory(self, task_id: str) -> Path:
        return Path("/simulated", task_id)

    def write(self, task_id: str, files: Iterable[Credential], account: Account) -> None:
        self._written.add(task_id)
        self.replace(task_id, files)

    def replace(self, task_id: str, files: Iterable[Credential]) -> None:
        self._files[task_id] = {file.target: file.data for file in files}

    def read(self, task_id: str, target: str) -> bytes:
        if target not in self._files.get(task_id, ()):
            raise FileNotFoundError(target)
        return self._files[task_id][target]

    def discard(self, task_id: str) -> None:
        self._written.discard(task_id)
        self._files.pop(task_id, None)

    def task_ids(self) -> set[str]:
        return set(self._files)


class _SandboxHost(SandboxHost):
    def _support(self) -> tuple[list[Level], str]:
        return list(Level), ""


class _Files(TaskFiles):
    async def prepare(self, settings: ProgramSettings, write_credentials: Any) -> None:
        own = replace(settings, uid=os.getuid(), gid=os.getgid())
        await super().prepare(own, write_credentials)


class SimulatedProcessHost(ProcessHost):
    """A host that has every user and command, and whose directories can hang."""

    def __init__(self, engine: Engine, supervisord: Supervisord) -> None:
        self.checks = _Checks(engine)
        self.credentials = _Credentials(engine)
        self.notifications = self._supervisord = supervisord
        self.engine = engine

    async def select_supervisord(self, _state_dir: StateDir, configured: str, *_: Any) -> str:
        return configured

    def client(self, url: str) -> SimulatedClient:
        return SimulatedClient(url, self._supervisord)

    def ports(self, dirs: TaskDirs, rng: Random) -> PortAllocator:
        return PortAllocator(dirs, rng, probe=lambda _: True)

    def sandbox(
        self, link: Link, state_dir: StateDir, config: NodeConfig | None, clock: Clock
    ) -> SandboxHost:
        return _SandboxHost(link, state_dir, config, clock)

    def files(
        self, task: api.Task, dependencies: Dependencies, link: Link, calls: TaskCalls
    ) -> TaskFiles | None:
        return _Files(task, dependencies, link, calls) if replica_data.used_by(task) else None

    def _skip(self, *_: Any, **__: Any) -> None:
        """Do nothing, because simulated processes have neither files nor cgroups."""

    async def _skip_mounts(self, *_: Any, **__: Any) -> None:
        """Do nothing, because simulated processes have neither mounts nor DNS."""

    create_cgroup = prepare_directories = check_namespaces = _skip
    maintain_resolvers = follow_paths = wait_for_dns = _skip_mounts

    def look_up(self, *_: Any, **__: Any) -> TaskContext:
        return TaskContext(Account(UID, UID, (), "simulated", "/"))

    def find_command(self, settings: ProgramSettings, context: TaskContext) -> str:
        self._access(settings.directory)
        behaviour, healed = self.engine.prepare(settings.id).behaviour, self.engine.workload.healed
        if behaviour.rejected:
            raise RejectedError("no such image")
        if behaviour.temporary_failures > 0:
            behaviour.temporary_failures -= 1
            raise TemporaryError("temporary failure")
        if behaviour.hangs_preparing and not healed.is_set():
            raise Blocked(healed)
        return "/bin/simulated"

    def in_task(self, settings: ProgramSettings, status: ProgramStatus, **_: Any) -> Child:
        self._access(settings.directory)
        return Child(settings=settings, marks={}, join_files=[])

    def _access(self, path: str) -> None:
        if restored := self.engine.workload.hung_paths.get(path):
            raise Blocked(restored)


class SimulatedExecutor(SupervisorExecutor):
    """The real executor. It also replaces Docker Engine, and exposes its tasks to the checks."""

    def __init__(
        self,
        host: SimulatedProcessHost,
        threads: ThreadPool,
        *,
        state_dir: StateDir,
        problems: Problems,
        clock: Clock,
        rng: Random,
    ) -> None:
        def start_call(call: Call) -> asyncio.Future[Any]:
            call.subject = call.task.spec.container.dir or call.subject
            return threads.submit(call.function)

        calls = PathCalls(clock, start_call)
        super().__init__(_ADDRESS, state_dir, clock, rng, problems, path_calls=calls, host=host)
        self._engine = host.engine

    async def describe(self, description: api.NodeDescription) -> None:
        await super().describe(description)
        description.engine.plugins.add(type="Engine", name="docker")

    def accepts(self, task: api.Task) -> bool:
        return task.spec.HasField("container")

    def controller(
        self, task: api.Task, dependencies: Dependencies, directory: Path
    ) -> SupervisorController:
        self._engine.tasks[task.id] = task
        controller = super().controller(task, dependencies, directory)
        reset = controller.reset

        async def report_and_reset() -> None:
            self._engine.reset(task)
            await reset()

        controller.reset = report_and_reset  # type: ignore[method-assign]
        return controller
