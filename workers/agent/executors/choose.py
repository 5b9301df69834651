"""Create this node's executors and route each task to one of them.

The scheme of each `--engine-addr` selects an executor. By default, all detected engines are used.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Final, Protocol, runtime_checkable
from urllib.parse import urlsplit

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, SwarmError
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.scheduling.engines import EngineKind, engine_of
from swarmd.state.state_dir import StateDir
from workers.agent.artifacts.managers import Managers
from workers.agent.common.problems import Problems
from workers.agent.common.reclaimer import Reclaimer
from workers.agent.executors import (
    Controller,
    Dependencies,
    Executor,
    FindsStrays,
    HoldsSockets,
    StoresImages,
    SweepsOrphans,
)
from workers.agent.executors.docker import ownership
from workers.agent.executors.errors import RejectedError

log = get_logger(__name__)

_DOCKER_SCHEMES: Final = ("unix", "tcp")
_DOCKER_SOCKET: Final = Path("/var/run/docker.sock")


@runtime_checkable
class ResolvesAddress(Protocol):
    """An executor whose address does not always name a socket."""

    @property
    def url(self) -> str:
        """The URL of the engine's socket, or "" before the first connection."""


class Engines:
    """A single interface to all of this node's executors."""

    def __init__(self, executors: Sequence[Executor]) -> None:
        self._executors = executors
        self.image_stores = [item for item in executors if isinstance(item, StoresImages)]
        self.socket_holders = [item for item in executors if isinstance(item, HoldsSockets)]

    @property
    def names(self) -> list[str]:
        """The engine kinds, for display."""
        schemes = [_scheme(executor.address) for executor in self._executors]
        return [EngineKind.DOCKER if scheme in _DOCKER_SCHEMES else scheme for scheme in schemes]

    async def run(self) -> None:
        """Maintain the connections to all engines until cancelled."""
        async with asyncio.TaskGroup() as group:
            for executor in self._executors:
                group.create_task(executor.run())

    async def describe(self, description: api.NodeDescription) -> None:
        """Add each engine to the node description, skipping those that have never responded."""
        for executor in self._executors:
            updated = api.NodeDescription()
            updated.CopyFrom(description)
            try:
                await executor.describe(updated)
            except SwarmError as error:
                log.warning(
                    "engine is unreachable", extra=fields(engine=executor.address, reason=error)
                )
            else:
                description.CopyFrom(updated)
        if not any(executor.address.startswith("tcp://") for executor in self._executors):
            description.engine.plugins.append(node_loss.JOB_GUARD)

    async def configure(self, node: api.Node) -> None:
        """Pass the node object to each engine."""
        for executor in self._executors:
            try:
                await executor.configure(node)
            except SwarmError as error:
                log.warning(
                    "engine rejected this node's configuration",
                    extra=fields(engine=executor.address, reason=error),
                )

    def restore(self, tasks: Sequence[api.Task]) -> None:
        """Pass the contents of an intact task database to the engines, before `run`."""
        for executor in self._executors:
            if isinstance(executor, FindsStrays):
                executor.restore(tasks)

    def adopt(self, task_ids: Sequence[str]) -> None:
        """Declare the existing tasks to each engine so that it can remove orphans."""
        for executor in self._executors:
            if isinstance(executor, SweepsOrphans):
                executor.adopt(task_ids)

    def image_directories(self) -> list[Path]:
        """Return the directories in which the engines store images and volumes."""
        return [path for store in self.image_stores for path in store.image_directories()]

    async def clean_images(self, managers: Managers, reclaimer: Reclaimer) -> None:
        """Remove unused images from the engines that have any, until cancelled."""
        async with asyncio.TaskGroup() as group:
            for store in self.image_stores:
                group.create_task(store.clean_images(managers, reclaimer))

    def url_of(self, task: api.Task) -> str:
        """Return the URL of the socket of the task's engine, or "" if it is not known."""
        executor = next((engine for engine in self._executors if engine.accepts(task)), None)
        if executor is None:
            return ""
        return executor.url if isinstance(executor, ResolvesAddress) else executor.address

    def controller(self, task: api.Task, dependencies: Dependencies, directory: Path) -> Controller:
        """Create a controller on the first engine that accepts the task, or raise RejectedError."""
        for executor in self._executors:
            if executor.accepts(task):
                return executor.controller(task, dependencies, directory)
        engines = ", ".join(self.names) or "none"
        raise RejectedError(f"{_describe_missing_engine(task)}; engines: {engines}")


def choose_engines(
    addresses: Sequence[str],
    state_dir: StateDir,
    clock: Clock,
    rng: Random,
    config: NodeConfig | None = None,
    *,
    problems: Problems | None = None,
) -> Engines:
    """Create executors for the addresses, or for the detected engines if there are none.

    Raise CannotBootError if an address is invalid.
    """
    executors: list[Executor] = []
    for address in dict.fromkeys(addresses or _detect_engines(state_dir)):
        scheme = _scheme(address)
        if scheme == EngineKind.SUPERVISOR:
            executors.append(
                _create_supervisor(address, state_dir, clock, rng, config, problems=problems)
            )
        elif scheme in _DOCKER_SCHEMES:
            executors.append(
                _create_docker(address, state_dir, clock, rng, config, problems=problems)
            )
        else:
            msg = f"--engine-addr {address}: unknown scheme {scheme!r}"
            raise CannotBootError(f"{msg}; use supervisor:// or unix:///path/to.sock")
    return Engines(executors)


def _detect_engines(state_dir: StateDir) -> Sequence[str]:
    """Return the default engine addresses.

    A previously used Docker Engine is included even if it is down: at boot it may start later.
    """
    docker = f"unix://{_DOCKER_SOCKET}"
    used = ownership.engines(state_dir)
    return ["supervisor://", *([docker] if _DOCKER_SOCKET.is_socket() or docker in used else [])]


def _create_docker(
    address: str,
    state_dir: StateDir,
    clock: Clock,
    rng: Random,
    config: NodeConfig | None,
    *,
    problems: Problems | None,
) -> Executor:
    from workers.agent.executors.docker.executor import DockerExecutor  # noqa: PLC0415

    return DockerExecutor(address, state_dir, clock, rng, config, problems=problems)


def _create_supervisor(
    address: str,
    state_dir: StateDir,
    clock: Clock,
    rng: Random,
    config: NodeConfig | None,
    *,
    problems: Problems | None,
) -> Executor:
    # Executors are imported lazily so that an unused one costs no memory.
    from workers.agent.executors.supervisor.executor import SupervisorExecutor  # noqa: PLC0415

    return SupervisorExecutor(address, state_dir, clock, rng, problems, config=config)


def _scheme(address: str) -> str:
    return urlsplit(address).scheme


def _describe_missing_engine(task: api.Task) -> str:
    """Return an error message that names the engine the task requires."""
    match task.spec.WhichOneof("runtime"):
        case "container" if engine_of(task) is EngineKind.SUPERVISOR:
            return "this node has no supervisor engine: host processes cannot run here"
        case "container":
            image = task.spec.container.image
            return f"this node has no Docker engine: image {image} cannot run here"
        case "attachment":
            return "this node has no Docker engine: network attachments cannot run here"
        case "generic":
            kind = task.spec.generic.kind
            return f"this node has no engine for tasks of kind {kind}"
        case _:
            return "the task specifies no runtime: it cannot run here"
