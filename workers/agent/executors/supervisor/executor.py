"""The host process executor: selects a supervisord and creates task controllers."""

import asyncio
import contextlib
import json
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import swarmd
from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.rules.scheduling.node_problems import PENDING_RESTART
from swarmd.state import supervisords
from swarmd.state.dns_clients import DnsClients
from swarmd.state.dynamic_ports import DynamicPorts
from swarmd.state.state_dir import StateDir, make_socket_directory
from swarmd.state.task_dirs import TaskDirs
from workers.agent.common.problems import Problems
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import ExecutorError, TemporaryError
from workers.agent.executors.path_calls import PathCalls, TaskCalls
from workers.agent.executors.payloads import Payloads
from workers.agent.executors.supervisor import log_targets, program
from workers.agent.executors.supervisor.controller import SupervisorController
from workers.agent.executors.supervisor.credentials import TaskCredentials
from workers.agent.executors.supervisor.directory_locks import DirectoryLocks
from workers.agent.executors.supervisor.host import ProcessHost
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.messages import HeldSocket, ProgramStatus
from workers.agent.executors.supervisor.planner import Planner
from workers.agent.executors.supervisor.rpc import SupervisorClient
from workers.agent.executors.supervisor.task_network import TaskNetwork
from workers.agent.executors.templates import expand_spec

log = get_logger(__name__)

_SHUTDOWN_TIMEOUT: Final = 1.0


class SupervisorExecutor:
    """The `Executor` for `supervisor:///path/to.sock` or `supervisor://`.

    Without a path, `selection` chooses the supervisord.
    """

    def __init__(
        self,
        address: str,
        state_dir: StateDir,
        clock: Clock,
        rng: Random,
        problems: Problems | None = None,
        *,
        config: NodeConfig | None = None,
        path_calls: PathCalls | None = None,
        host: ProcessHost | None = None,
    ) -> None:
        """Initialize the executor. Raise CannotBootError if the address is invalid or too long."""
        self.address = address
        self._configured_url = supervisords.engine_url(address)
        self._url = self._configured_url
        self._saved_tasks: Sequence[api.Task] | None = None
        self._problems = problems or Problems()
        self._host = host = host or ProcessHost(state_dir)
        self._credentials = host.credentials
        self._checks = host.checks
        self._path_calls = path_calls or PathCalls(clock)
        self._dirs = TaskDirs(state_dir)
        self._ports = host.ports(self._dirs, rng)
        self._dns_clients = DnsClients(state_dir)
        self._dynamic_ports = DynamicPorts(self._dirs.volatile.dynamic_ports)
        self._clock = clock
        self._node = api.Node()
        self._known: set[str] = set()  # Only needed until the orphans have been listed.
        self._has_swept = False
        self._may_sweep = asyncio.Event()
        self._link = Link(
            self._connect,
            _notify_path(self._dirs),
            clock,
            rng,
            problems=self._problems,
            describe_hang=self._describe_hang,
            notifications=host.notifications,
        )
        self._locks = DirectoryLocks(self._link)
        self._sandbox_host = host.sandbox(self._link, state_dir, config, clock)

    @property
    def url(self) -> str:
        """The URL of the supervisord in use, or "" if none has been selected yet."""
        return self._url

    async def run(self) -> None:
        leftover_ids = await asyncio.to_thread(self._credentials.task_ids)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._link.run())
                group.create_task(self._sweep(leftover_ids))
                group.create_task(
                    self._host.maintain_resolvers(self._link, self._dirs, self._clock)
                )
                group.create_task(self._remove_orphans())
                group.create_task(self._sandbox_host.temporary.run())
        finally:
            await self._checks.close()
            await self._stop_private_if_idle()

    async def describe(self, description: api.NodeDescription) -> None:
        """Advertise the engine if it is reachable, so that host processes are scheduled here."""
        if not await self._link.is_available():
            return
        description.engine.plugins.add(type="Engine", name="supervisor")
        self._sandbox_host.describe(description)
        if (version := self._link.plugin.version) != swarmd.__version__:
            description.engine.plugins.add(type=PENDING_RESTART, name=version)
        if self._link.info and not description.engine.engine_version:
            description.engine.engine_version = self._link.info.version

    async def configure(self, node: api.Node) -> None:
        self._node = node

    def accepts(self, task: api.Task) -> bool:
        return program.accepts(task)

    def controller(
        self,
        task: api.Task,
        dependencies: Dependencies,
        directory: Path,
    ) -> SupervisorController:
        if not self._has_swept:
            self._known.add(task.id)
        self._sandbox_host.temporary.add(task, dependencies.find_task)

        def payloads(container: api.ContainerSpec) -> Payloads:
            return Payloads(task, container, self._node, dependencies)

        calls = TaskCalls(self._path_calls, task, dependencies.report_delay)
        credentials = TaskCredentials(self._credentials, task, payloads)
        files = self._host.files(task, dependencies, self._link, calls)
        network = TaskNetwork(
            task,
            self._dirs,
            self._ports,
            self._dns_clients,
            self._dynamic_ports,
            networks=dependencies.networks,
            create_cgroup=self._host.create_cgroup,
            wait_for_dns=self._host.wait_for_dns,
            update_filter=dependencies.update_filter,
        )
        planner = Planner(
            task,
            directory,
            self._link,
            calls,
            system=self._host,
            expand=self._expand,
            log_targets=lambda task: log_targets.resolve(task, self._node),
            dirs=self._dirs,
            credentials=credentials,
            network=network,
            sandbox_host=self._sandbox_host,
            volumes=dependencies.volumes,
            files=files,
        )
        return SupervisorController(
            task,
            directory,
            self._link,
            self._clock,
            planner=planner,
            dirs=self._dirs,
            credentials=credentials,
            checks=self._checks,
            network=network,
            lock_directories=partial(self._locks.acquire, task, dependencies.find_task),
            files=files,
        )

    def restore(self, tasks: Sequence[api.Task]) -> None:
        self._saved_tasks = tasks

    def adopt(self, task_ids: Iterable[str]) -> None:
        """Declare all existing tasks. Any other task of this node is an orphan."""
        self._known.update(task_ids)
        self._may_sweep.set()

    async def held_sockets(self) -> list[HeldSocket]:
        await self._link.wait_connected()
        return self._link.sockets

    async def close_sockets(self, sockets: list[HeldSocket]) -> None:
        await (await self._link.wait_connected()).call("swarmd.closeSockets", json.dumps(sockets))

    async def _remove_orphans(self) -> None:
        """Stop the programs whose record was lost, and that no manager has assigned again."""
        with_files = await asyncio.to_thread(self._dirs.task_ids)
        await self._may_sweep.wait()
        while True:
            with contextlib.suppress(TemporaryError):  # The link has already waited.
                programs = await self._link.programs()
                break
        is_own = await asyncio.to_thread(supervisords.is_own, self._dirs.disk, self._url)
        self._has_swept = True
        orphans = (
            status.id
            for status in programs
            if status.task_id not in self._known and (is_own or status.task_id in with_files)
        )
        await asyncio.gather(*map(self._remove_orphan, orphans))

    async def _remove_orphan(self, task_id: str) -> None:
        log.warning("removing an orphaned host process", extra=fields(task=task_id))
        try:
            await (await self._link.wait_connected()).stop(task_id)
            await self._link.wait(task_id, lambda status: status.ended)
            await self._link.remove(task_id)
        except ExecutorError as error:
            log.warning("cannot remove an orphaned host process", extra=fields(reason=error))

    async def _stop_private_if_idle(self) -> None:
        """Shut down the private supervisord if it has no tasks."""
        if not supervisords.is_same(self._url, supervisords.own_url(self._dirs.disk.supervisor)):
            return
        client = self._host.client(self._url)
        try:
            async with time_limit(_SHUTDOWN_TIMEOUT):
                await client.call("swarmd.endIfIdle")
        except (ExecutorError, TimeoutError) as error:
            log.debug("did not stop the tasks' supervisord", extra=fields(reason=str(error)))
        finally:
            client.close()

    async def _sweep(self, task_ids: set[str]) -> None:
        """Remove the credentials of tasks that exited while no agent was running."""
        exited: set[str] = set()
        for task_id in task_ids:
            status = await self._status(task_id)
            if status is None or status.ended:
                exited.add(task_id)
        await asyncio.to_thread(self._credentials.sweep, exited)

    async def _status(self, task_id: str) -> ProgramStatus | None:
        while True:
            try:
                return await self._link.status(task_id)
            except TemporaryError:
                continue  # The link has already waited, so retry without a delay.

    def _expand(self, task: api.Task, port: int) -> api.ContainerSpec:
        return expand_spec(task, self._node, port)

    def _describe_hang(self) -> str:
        disk = self._dirs.disk
        return supervisords.describe_hang(disk, self._url or supervisords.urls(disk)[0])

    async def _connect(self) -> SupervisorClient:
        self._url = await self._host.select_supervisord(
            self._dirs.disk, self._configured_url, self._saved_tasks, self._problems
        )
        self._saved_tasks = None  # They are outdated once a task can start.
        return self._host.client(self._url)


def _notify_path(dirs: TaskDirs) -> Path:
    """Return the path of the socket on which supervisord notifies the agent."""
    if dirs.volatile != dirs.disk:
        return dirs.volatile.notify_socket
    with contextlib.suppress(OSError):  # The link reports it.
        make_socket_directory(dirs.disk.supervisor)
    return dirs.disk.own_supervisord_socket.with_name(dirs.disk.notify_socket.name)
