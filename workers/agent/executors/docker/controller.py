"""One task as a container of a Docker engine."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.api import defaults, tasks
from swarmd.clock import Clock, time_limit
from swarmd.logs import fields, get_logger
from swarmd.state.dns_clients import DnsClients
from workers.agent.executors import Dependencies
from workers.agent.executors.docker import container, images, output, ports, requirements, state
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import ConflictError
from workers.agent.executors.docker.files import TaskFiles
from workers.agent.executors.docker.networks import BridgeNetworks
from workers.agent.executors.docker.requirements import EngineFeatures
from workers.agent.executors.docker.run_markers import RunMarker
from workers.agent.executors.docker.state import ContainerState
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    GoneError,
    RejectedError,
    TemporaryError,
)
from workers.agent.networks.dns_scope import dns_client_for
from workers.agent.tasks.payloads import Payloads
from workers.agent.tasks.templates import expand_spec

log = get_logger(__name__)

_STOP_SIGNAL: Final = "SIGTERM"
_RESTARTS_WITHIN: Final = 3.0  # seconds


@dataclass(frozen=True, slots=True)
class ControllerContext:
    """What all controllers of one engine share."""

    engine: Engine
    files: TaskFiles
    networks: BridgeNetworks
    dns_clients: DnsClients
    owner: str
    clock: Clock
    node: Callable[[], api.Node]
    features: Callable[[], EngineFeatures]
    on_exit: Callable[[str], None]
    """Called with the id of a task that ended: its container stays, but is not to run."""
    on_reset: Callable[[str], None]
    """Called with the ID of an exited task whose container may run again."""
    on_remove: Callable[[str], None]
    """Called with the id of a task of which nothing is left."""


class DockerController:
    """Drives one container; the Controller of executors/__init__.py."""

    def __init__(
        self, task: api.Task, dependencies: Dependencies, directory: Path, around: ControllerContext
    ) -> None:
        self._task = task
        self._dependencies = dependencies
        self._directory = directory
        self._around = around
        self._engine = around.engine
        self._name = container.name(task)

    async def update(self, task: api.Task) -> None:
        self._task = task

    async def prepare(self) -> None:
        """Check the spec against this engine, bring the image, and create the container."""
        await self._engine.wait_connected()
        spec = expand_spec(self._task, self._around.node())
        requirements.check(self._task, spec, self._around.features())
        self._config(spec)  # raises before anything is done
        if not (await self._exists() and await self._reuse_container(spec)):
            await images.ensure(self._engine, spec)
            with self._around.networks.reserve(self._dependencies.networks):
                for one in self._dependencies.networks:
                    await self._around.networks.ensure(one)
                await self._create(spec)
        if self._dependencies.networks:
            await self._around.networks.connect(self._name, self._dependencies.networks)

    async def start(self) -> None:
        """Start it, and return once it is healthy."""
        found = await self._state()
        if found.is_created or await self._is_marked(RunMarker.DISCARDED, found):
            await self._start()
        elif found.has_exited or found.health != "starting":
            raise AlreadyStartedError(f"task {self._task.id} was started before")
        found = await self._wait(lambda s: s.has_exited or s.health != "starting")
        if found.has_health_check:
            await self._judge(found)

    async def wait(self) -> None:
        """Return when it ended with status 0; an unhealthy one is stopped and fails."""
        try:
            found = await self._wait(lambda s: s.has_exited or s.health == "unhealthy")
            while found.has_exited and await self._is_restarted():
                found = await self._wait(lambda s: s.has_exited or s.health == "unhealthy")
        except GoneError:  # it may go on under another name
            await self._note_end()
            raise
        await self._judge(found)
        await self._note_end()

    async def shutdown(self) -> None:
        """The stop signal, then after its grace period SIGKILL; returns when it ended."""
        try:
            found = await self._state()
            await self._stop(found)
        except GoneError:
            log.debug("nothing to shut down", extra=fields(task=self._name))
        await self._note_end()

    async def terminate(self) -> None:
        try:
            await self._kill("SIGKILL")
            await self._wait_ended()
        except GoneError:
            log.debug("nothing to terminate", extra=fields(task=self._name))
        await self._note_end()

    async def reset(self) -> None:
        """Allow the same container to start again, which preserves its logs."""
        try:
            await self._stop(await self._state())
            await asyncio.to_thread(RunMarker.DISCARDED.write, self._directory, await self._state())
        except GoneError:
            log.debug("no container to reset", extra=fields(task=self._name))
        self._around.on_reset(self._task.id)

    async def remove(self) -> None:
        """The container, its anonymous volumes and its files."""
        await self._remove_container()
        await self._note_end()
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
        self._around.on_remove(self._task.id)
        if self._task.networks:
            await self._around.networks.prune()

    async def close(self) -> None:
        """Nothing is held."""

    async def container_status(self) -> api.ContainerStatus:
        try:
            return (await self._state()).to_status()
        except GoneError:
            return api.ContainerStatus()

    async def port_status(self) -> api.PortStatus:
        """Where its host-mode ports are now."""
        try:
            found = await self._engine.inspect(self._name)
        except GoneError:
            return api.PortStatus()
        return ports.to_status(self._task, found["NetworkSettings"].get("Ports") or {})

    async def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:
        """Its output; to follow it is to wait for its start first."""
        if options.follow:
            await self._wait_started()
        context = api.LogContext(
            service_id=self._task.service_id, node_id=self._task.node_id, task_id=self._task.id
        )
        tty = (await self._state()).tty
        messages = output.read(self._engine, self._name, options, tty=tty)
        async with aclosing(messages):
            async for message in messages:
                message.context.CopyFrom(context)
                yield message

    async def _exists(self) -> bool:
        """Whether this task has its container; raises RejectedError where another has its name."""
        try:
            found = await self._engine.inspect(self._name)
        except GoneError:
            return False
        if found["Config"]["Labels"].get(container.TASK_ID_LABEL) != self._task.id:
            raise RejectedError(f"the container name {self._name} is taken by another container")
        return True

    async def _reuse_container(self, spec: api.ContainerSpec) -> bool:
        """Restore the secret and config files of a container that was reset.

        Remove the container and return False if it cannot be started again.
        """
        inspected = await self._engine.inspect(self._name)
        current = state.read(inspected)
        if not await self._is_marked(RunMarker.DISCARDED, current):
            return True
        files = await asyncio.to_thread(self._write_files, spec)
        mounted = {mount.get("Source") for mount in inspected["HostConfig"].get("Mounts") or ()}
        is_broken = current.status == "dead" or bool(current.failure)
        if not is_broken and all(file["Source"] in mounted for file in files):
            return True
        await self._remove_container()
        return False

    async def _remove_container(self) -> None:
        try:
            await self._engine.call(
                lambda client: client.remove_container(self._name, v=True, force=True)
            )
        except ConflictError as error:  # another client is removing it
            raise TemporaryError(str(error)) from error
        except GoneError:
            log.debug("nothing to remove", extra=fields(task=self._name))

    async def _is_marked(self, marker: RunMarker, current: ContainerState) -> bool:
        return await asyncio.to_thread(marker.applies, self._directory, current)

    async def _create(self, spec: api.ContainerSpec) -> None:
        files = await asyncio.to_thread(self._write_files, spec)
        config = self._config(spec, files)
        try:
            made = await self._engine.call(
                lambda client: client.create_container_from_config(config, self._name)  # type: ignore[no-untyped-call]
            )
        except ConflictError:
            if not await self._exists():
                raise
        except TemporaryError:
            raise  # the container may exist all the same, and use these files
        except ExecutorError:
            await self._note_end()
            raise
        else:
            for warning in made.get("Warnings") or ():
                log.warning(
                    "warning from the Docker engine", extra=fields(task=self._name, reason=warning)
                )

    def _config(
        self, spec: api.ContainerSpec, files: Sequence[Mapping[str, object]] = ()
    ) -> dict[str, Any]:
        volumes = self._dependencies.volumes
        joined = self._dependencies.networks
        return container.config(
            self._task, spec, self._around.owner, volumes, files, overlays=joined
        )

    def _write_files(self, spec: api.ContainerSpec) -> list[dict[str, object]]:
        if asker := dns_client_for(self._task):
            own = [one.address for one in self._dependencies.networks]
            self._around.dns_clients.register(self._directory, asker, own)
        payloads = Payloads(self._task, spec, self._around.node(), self._dependencies)
        root = self._around.features().root
        return self._around.files.write(self._task.id, spec, payloads, root)

    async def _start(self) -> None:
        try:
            await self._engine.call(lambda client: client.start(self._name))
        except (TemporaryError, GoneError):
            raise
        except ExecutorError as error:
            await self._note_end()
            raise ExecutorError(f"starting container failed: {error}") from error

    async def _is_restarted(self) -> bool:
        """Whether it is started again within a moment, as `docker restart` does."""
        if not self._engine.was_signalled(self._task.id):
            return False
        try:
            async with time_limit(_RESTARTS_WITHIN):
                await self._wait(lambda s: not s.has_exited)
        except TimeoutError:
            return False
        log.info("container was restarted by hand", extra=fields(task=self._name))
        return True

    async def _judge(self, found: ContainerState) -> None:
        """Raise how it ended, or stop it where it is unhealthy."""
        if found.has_exited and (
            await self._is_marked(RunMarker.INTERRUPTED, found)
            or await self._engine.was_stopped_by_engine(found)
        ):
            await self._note_end()
            raise ExecutorError(tasks.engine_lost_message(self._task.id, "Docker Engine"))
        is_unhealthy = not found.has_exited and found.health == "unhealthy"
        if is_unhealthy:
            log.info("stopping an unhealthy container", extra=fields(task=self._name))
            await self.shutdown()
            found = replace(await self._state(), health_output=found.health_output)
        if found.has_exited and (error := state.exit_error(found, is_unhealthy=is_unhealthy)):
            await self._note_end()
            raise error

    async def _stop(self, found: ContainerState) -> None:
        if found.has_exited or found.is_created:
            return
        await self._kill(found.stop_signal or _STOP_SIGNAL)
        if not await self._ends_within(defaults.stop_grace(self._task.spec)):
            await self._kill("SIGKILL")
            await self._wait_ended()

    async def _kill(self, signal: str) -> None:
        try:
            await self._engine.call(lambda client: client.kill(self._name, signal))
        except ConflictError:
            log.debug("container is not running", extra=fields(task=self._name))

    async def _ends_within(self, seconds: float) -> bool:
        ending = asyncio.ensure_future(self._wait_ended())
        timing = asyncio.ensure_future(self._around.clock.sleep(seconds))
        try:
            await asyncio.wait({ending, timing}, return_when=asyncio.FIRST_COMPLETED)
            if ending.done():
                await ending
            return ending.done()
        finally:
            ending.cancel()
            timing.cancel()

    async def _wait_started(self) -> None:
        with self._engine.watch(self._task.id) as changed:
            while True:
                changed.clear()
                try:
                    if not (await self._state()).is_created:
                        return
                except GoneError:
                    log.debug("no container to follow yet", extra=fields(task=self._name))
                await changed.wait()

    async def _wait_ended(self) -> ContainerState:
        return await self._wait(lambda s: s.has_exited or s.is_created)

    async def _wait(self, until: Callable[[ContainerState], bool]) -> ContainerState:
        return await self._engine.wait(self._name, self._task.id, until)

    async def _state(self) -> ContainerState:
        return await self._engine.state(self._name)

    async def _note_end(self) -> None:
        """It ended, or never began."""
        self._around.on_exit(self._task.id)
        await asyncio.to_thread(self._around.files.remove, self._task.id)
