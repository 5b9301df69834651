"""The Docker executor: describes the engine, creates controllers and removes orphans."""

import asyncio
import contextlib
import ipaddress
from collections.abc import Iterable
from pathlib import Path
from random import Random
from typing import Any, Final
from urllib.parse import urlsplit

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError
from swarmd.features import docker_objects
from swarmd.rules.runtime import anonymous_volumes
from swarmd.rules.scheduling.engines import EngineKind, engine_of
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.dns_clients import DnsClients
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from workers.agent.artifacts.managers import Managers
from workers.agent.common.problems import Problems
from workers.agent.common.reclaimer import Reclaimer, Shortage
from workers.agent.executors import Dependencies
from workers.agent.executors.docker import (
    compose_guard,
    container,
    description,
    ownership,
    requirements,
)
from workers.agent.executors.docker.attachment import AttachmentController
from workers.agent.executors.docker.cluster_socket import ClusterSockets, find_engine_api
from workers.agent.executors.docker.controller import ControllerContext, DockerController
from workers.agent.executors.docker.description_cache import DescriptionCache
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import PARSE_ERRORS, describe_invalid_response
from workers.agent.executors.docker.files import TaskFiles
from workers.agent.executors.docker.kept_volumes import KeptVolumes
from workers.agent.executors.docker.local_builds import LocalBuilds
from workers.agent.executors.docker.networks import BridgeNetworks
from workers.agent.executors.docker.processes import ContainerProcesses
from workers.agent.executors.docker.pulled_images import PulledImages
from workers.agent.executors.docker.requirements import EngineFeatures
from workers.agent.executors.docker.restart_guard import RestartGuard
from workers.agent.executors.errors import ExecutorError, GoneError, TemporaryError
from workers.agent.executors.path_calls import PathCalls
from workers.common.reconcile import ReconcileLoop

log = get_logger(__name__)

_DESCRIBE_SECONDS: Final = 2.0  # A slow engine must not delay the node's registration.
_CONTAINERD_ROOT: Final = Path("/var/lib/containerd")  # The engine does not report it.


class DockerExecutor:
    """The `Executor` for an address such as `unix:///var/run/docker.sock` or `tcp://host:2375`."""

    def __init__(
        self,
        address: str,
        state_dir: StateDir,
        clock: Clock,
        rng: Random,
        config: NodeConfig | None = None,
        *,
        problems: Problems | None = None,
    ) -> None:
        """Initialize the executor. Raise CannotBootError if the address is invalid."""
        self.address = address
        self._is_local = _is_local(address)
        self._problems = problems or Problems()
        # A host that once had Docker is not degraded without it, unless it has containers.
        self._is_expected = config is None or bool(config.engine_addr)
        self._owner = ownership.ensure_owner(state_dir, rng, self._problems)
        ownership.record_engine(state_dir, address)
        self._files = TaskFiles(self._owner)
        self._description_cache = DescriptionCache(state_dir.container_engines_seen, address, clock)
        self._node = api.Node()
        self._known: set[str] = set()
        self._may_sweep = asyncio.Event()
        self._sweeps = ReconcileLoop(
            "remove orphaned containers", self._sweep_if_connected, clock, kind=ProblemKind.TASKS
        )
        self._engine = Engine(address, clock, rng)
        self._engine.on_connect(self._sweeps.wake)
        self._engine.on_connect(self._expect_engine)
        self._engine.on_outage(self._report_outage)
        abandoned = state_dir.container_owner.with_name("containers-abandoned")
        self._restart_guard = RestartGuard(self._engine, abandoned, clock)
        self._networks = BridgeNetworks(self._engine, self._owner)
        self.images = PulledImages(self._engine, state_dir, self.image_directories, clock)
        self.builds = LocalBuilds(self._engine, self.images, self._owner, clock)
        self._engine.on_connect(self.builds.wake)
        self._volumes = KeptVolumes(self._engine, self._owner, clock)
        self._engine.on_connect(self._volumes.wake)
        engine_api = find_engine_api(config) if config and self._is_local else None
        self._context = ControllerContext(
            engine=self._engine,
            files=self._files,
            sockets=ClusterSockets(self._files, address, engine_api),
            networks=self._networks,
            dns_clients=DnsClients(state_dir),
            dirs=TaskDirs(state_dir),
            processes=ContainerProcesses(state_dir, address),
            path_calls=PathCalls(clock),
            builds=self.builds,
            volumes=self._volumes,
            owner=self._owner,
            clock=clock,
            node=lambda: self._node,
            features=self._features,
            on_exit=self._restart_guard.add,
            on_abandon=self._restart_guard.abandon,
            on_reset=self._on_reset,
            on_remove=self._on_remove,
        )

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._engine.run())
            group.create_task(self._sweep_on_connect())
            group.create_task(self._restart_guard.run())

    async def describe(self, description_: api.NodeDescription) -> None:
        """Add the current or cached description. Raise TemporaryError if neither is available."""
        cached = self._description_cache.load()
        try:
            async with time_limit(None if cached is None else _DESCRIBE_SECONDS):
                info = await self._engine.call(lambda client: client.info())
                addition = description.from_info(info, await self._managed_plugins())
                description.add_volumes(addition, await self._list_volumes(cached))
                if (info.get("Swarm") or {}).get("NodeID"):
                    labeled = await self._containers(anonymous_volumes.SERVICE_LABEL)
                    running = (item for item in labeled if item["State"] == "running")
                    anonymous_volumes.describe(addition, running)
        except (ExecutorError, TimeoutError):
            if cached is None:
                raise
            addition = cached
        except PARSE_ERRORS as error:
            raise TemporaryError(describe_invalid_response(error)) from error
        else:
            await asyncio.to_thread(self._description_cache.save, addition)
            await self._report_compose_copies()
        description.describe(description_, addition)

    async def configure(self, node: api.Node) -> None:
        self._node = node
        if self._networks.configure(node):
            self._sweeps.wake()  # starts a sweep

    def accepts(self, task: api.Task) -> bool:
        """Accept containers and network attachments."""
        return engine_of(task) is EngineKind.DOCKER

    def controller(
        self, task: api.Task, dependencies: Dependencies, directory: Path
    ) -> DockerController | AttachmentController:
        self._expect_engine()
        if task.spec.HasField("attachment"):
            return AttachmentController(task, dependencies, directory, self._context)
        self._known.add(task.id)
        return DockerController(task, dependencies, self._context)

    def adopt(self, task_ids: Iterable[str]) -> None:
        """Declare all existing tasks. Any other container of this node is an orphan."""
        self._known.update(task_ids)
        self._may_sweep.set()

    def image_directories(self) -> list[Path]:
        info = self._engine.info
        if not self._is_local or not info.get("DockerRootDir"):
            return []
        root = Path(info["DockerRootDir"])
        uses_containerd = "io.containerd.snapshotter" in str(info.get("DriverStatus"))
        return [root, root / "volumes", *([_CONTAINERD_ROOT] if uses_containerd else [])]

    async def clean_images(self, managers: Managers, reclaimer: Reclaimer) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.images.run(managers.unused_images, reclaimer))
            group.create_task(self.builds.run(managers.sort_builds))
            group.create_task(self._volumes.run(managers.removed_services))

    async def free_images(self, managers: Managers, shortage: Shortage) -> None:
        await self.images.free(managers, shortage)

    def _expect_engine(self) -> None:
        self._is_expected = True
        self._report_outage()

    def _report_outage(self) -> None:
        if self._is_expected:
            self._problems.set(ProblemKind.CONTAINERS, self._engine.error, source=self.address)

    def _on_remove(self, task_id: str) -> None:
        self._known.discard(task_id)
        self.images.wake()
        self.builds.wake()
        self._volumes.wake()
        self._on_reset(task_id)

    def _on_reset(self, task_id: str) -> None:
        self._restart_guard.discard(task_id)
        self._engine.was_signalled(task_id)

    def _features(self) -> EngineFeatures:
        return requirements.parse_features(
            self._engine.info, self._engine.api_version, is_local=self._is_local
        )

    async def _sweep_on_connect(self) -> None:
        """Remove orphans each time the engine connects."""
        await self._may_sweep.wait()
        await self._sweeps.run()

    async def _sweep_if_connected(self, _is_resync: bool) -> None:
        try:
            await self._sweep()
        except PARSE_ERRORS as error:
            raise TemporaryError(describe_invalid_response(error)) from error
        except ExecutorError:
            if self._engine.outage_start is None:  # An outage is a problem of its own.
                raise

    async def _sweep(self) -> None:
        """Remove this node's containers and files that belong to no known task.

        They are listed before the known tasks are checked, so a task that is created concurrently
        is either known or not listed.
        """
        containers = await self._containers(f"{container.OWNER_LABEL}={self._owner}")
        tasks_with_files = await asyncio.to_thread(self._files.task_ids)
        errors = []
        for summary in containers:
            if summary["Labels"].get(container.TASK_ID_LABEL) not in self._known:
                try:
                    await self._remove_orphan(summary["Id"], summary["Names"][0])
                except ExecutorError as error:
                    errors.append(error)
        for task_id in tasks_with_files - self._known:
            await asyncio.to_thread(self._files.remove, task_id)
        await self._networks.prune()
        if errors:
            raise errors[0]

    async def _containers(self, label: str) -> list[dict[str, Any]]:
        containers: list[dict[str, Any]] = await self._engine.call(
            lambda client: client.containers(all=True, filters={"label": [label]})
        )
        return containers

    async def _remove_orphan(self, container_id: str, name: str) -> None:
        if not self._sweeps.error:
            log.warning("removing an orphaned container", extra=fields(container=name))
        with contextlib.suppress(GoneError):
            await self._engine.call(
                lambda client: client.remove_container(container_id, v=True, force=True)
            )

    async def _list_volumes(self, cached: api.NodeDescription | None) -> api.NodeDescription:
        try:
            async with time_limit(_DESCRIBE_SECONDS / 2):  # The engine waits for volume plugins.
                listing = await self._engine.call(lambda client: client.volumes())
        except (ExecutorError, TimeoutError) as error:
            log.debug("cannot list the engine's volumes", extra=fields(reason=error))
            return cached or api.NodeDescription()
        return docker_objects.describe_volumes(listing)

    async def _report_compose_copies(self) -> None:
        try:
            async with time_limit(_DESCRIBE_SECONDS / 2):
                copies = await compose_guard.describe_copies(self._engine, self._owner)
        except (ExecutorError, TimeoutError, *PARSE_ERRORS) as error:
            log.debug("cannot list the containers of Docker Compose", extra=fields(reason=error))
        else:
            self._problems.set(ProblemKind.STATE, copies, source=f"Compose on {self.address}")

    async def _managed_plugins(self) -> list[dict[str, Any]]:
        try:
            return list(await self._engine.call(lambda client: client.plugins()))  # type: ignore[no-untyped-call]
        except ExecutorError as error:
            log.debug("cannot list the engine's plugins", extra=fields(reason=error))
            return []


def _is_local(address: str) -> bool:
    """Return whether the engine is on this host. Raise CannotBootError for an invalid address."""
    parts = urlsplit(address)
    if parts.scheme == "unix" and not parts.netloc and len(parts.path) > 1:
        return True
    if parts.scheme != "tcp" or not parts.hostname:
        raise CannotBootError(
            f"--engine-addr {address}: expected unix:///path/to.sock or tcp://host:port"
        )
    try:
        return ipaddress.ip_address(parts.hostname).is_loopback
    except ValueError:
        return parts.hostname == "localhost"
