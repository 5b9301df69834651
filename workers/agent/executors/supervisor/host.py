"""The host process executor's access to its host. The simulation replaces it."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.config import NodeConfig
from swarmd.rules.runtime.host_tasks import DEFAULT_PATH
from swarmd.rules.settings.options import ServiceOptions
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from workers.agent.common.problems import Problems
from workers.agent.executors import Dependencies, dns_server
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import TaskCalls, shared
from workers.agent.executors.supervisor import (
    checks,
    command,
    directories,
    isolation,
    lookup,
    replaced_paths,
    selection,
    task_files,
    task_network,
)
from workers.agent.executors.supervisor.credentials import CredentialStore
from workers.agent.executors.supervisor.link import Link, Notifications
from workers.agent.executors.supervisor.lookup import TaskContext
from workers.agent.executors.supervisor.messages import HostInfo, ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.plugin.child import Child
from workers.agent.executors.supervisor.port_allocator import PortAllocator
from workers.agent.executors.supervisor.rpc import SupervisorClient
from workers.agent.executors.supervisor.sandbox_host import SandboxHost


class ProcessHost:
    """The real host."""

    def __init__(self, state_dir: StateDir) -> None:
        self.checks = checks.Checks()
        self.credentials = CredentialStore(state_dir.root)
        self.notifications = Notifications()

    # Components that own a part of the host

    async def select_supervisord(
        self,
        state_dir: StateDir,
        configured: str,
        saved: Sequence[api.Task] | None,
        problems: Problems,
    ) -> str:
        return await selection.select(state_dir, configured, saved, problems)

    def client(self, url: str) -> SupervisorClient:
        return SupervisorClient(url)

    def ports(self, dirs: TaskDirs, rng: Random) -> PortAllocator:
        return PortAllocator(dirs, rng)

    def sandbox(
        self, link: Link, state_dir: StateDir, config: NodeConfig | None, clock: Clock
    ) -> SandboxHost:
        return SandboxHost(link, state_dir, config, clock)

    def files(
        self, task: api.Task, dependencies: Dependencies, link: Link, calls: TaskCalls
    ) -> task_files.TaskFiles | None:
        return task_files.for_task(task, dependencies, link, calls)

    async def maintain_resolvers(self, link: Link, dirs: TaskDirs, clock: Clock) -> None:
        await task_network.maintain_resolvers(link, dirs, clock)

    async def wait_for_dns(self, address: str) -> None:
        await dns_server.wait_until_ready(address)

    async def follow_paths(
        self, describe: Callable[[], Awaitable[Child]], calls: TaskCalls, clock: Clock
    ) -> None:
        await replaced_paths.follow(describe, calls, clock)

    def check_namespaces(self, info: HostInfo) -> None:
        """Raise RejectedError if supervisord cannot create network namespaces."""
        if info.uid:
            raise RejectedError("private-network: supervisord must run as root")

    # Blocking calls

    def create_cgroup(self, instance: str, task_id: str) -> None:
        isolation.create_cgroup(instance, task_id)

    def look_up(
        self,
        container: api.ContainerSpec,
        options: ServiceOptions,
        info: HostInfo,
        pid: int | None = None,
    ) -> TaskContext:
        """Resolve the user and files of a new task, or of the task that runs as `pid`."""
        if pid is None:
            return lookup.for_new_task(container, options, info)
        return lookup.for_running_task(container, options, info, pid)

    def prepare_directories(
        self, container: api.ContainerSpec, options: ServiceOptions, settings: ProgramSettings
    ) -> None:
        directories.prepare(container, options, settings)

    def find_command(self, settings: ProgramSettings, context: TaskContext) -> str:
        find = partial(
            command.find,
            settings.argv[:1],
            settings.environment.get("PATH", DEFAULT_PATH),
            settings.directory,
            must_exist=not context.creates(settings.directory),
            rules=settings.path_rules,
            is_path_secret="PATH" in context.secret_variables,
        )
        return shared("command", (find.args, find.keywords), find)

    def in_task(
        self,
        settings: ProgramSettings,
        status: ProgramStatus,
        *,
        supervisord: str,
        has_mounts: bool,
    ) -> Child:
        return checks.in_task(settings, status, supervisord=supervisord, has_mounts=has_mounts)
