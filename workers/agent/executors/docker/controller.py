"""The controller that runs a task as a Docker container."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from docker import APIClient

from swarmd import api
from swarmd.api import tasks
from swarmd.api.conditions import StopReason
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Watched, first_of, time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.rules import defaults
from swarmd.rules.runtime.log_blocks import Origin
from swarmd.state.dns_clients import DnsClients
from swarmd.state.task_dirs import TaskDirs
from workers.agent.executors import Dependencies
from workers.agent.executors.docker import (
    compose_guard,
    container,
    exec_process,
    mounts,
    outages,
    output,
    ports,
    processes,
    requirements,
    state,
)
from workers.agent.executors.docker.cluster_socket import ClusterSockets, wait_relay_exit
from workers.agent.executors.docker.dns.task_dns import TaskDns
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import ConflictError, EngineLostError
from workers.agent.executors.docker.files import TaskFiles
from workers.agent.executors.docker.kept_volumes import KeptVolumes
from workers.agent.executors.docker.local_builds import LocalBuilds
from workers.agent.executors.docker.networks import BridgeNetworks
from workers.agent.executors.docker.outages import Progress
from workers.agent.executors.docker.processes import ContainerProcesses
from workers.agent.executors.docker.requirements import EngineFeatures
from workers.agent.executors.docker.run_markers import RunMarker, run_id
from workers.agent.executors.docker.state import ContainerState
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    GoneError,
    InProgressError,
    RejectedError,
    TemporaryError,
)
from workers.agent.executors.exec import ExecProcess
from workers.agent.executors.health import Health, HealthState, Processes, Updates
from workers.agent.executors.path_calls import PathCalls, TaskCalls, probe
from workers.agent.executors.payloads import Payloads
from workers.agent.executors.templates import expand_spec

log = get_logger(__name__)

_DEFAULT_STOP_SIGNAL: Final = "SIGTERM"
_RESTART_TIMEOUT: Final = 3.0  # seconds


@dataclass(frozen=True, slots=True)
class ControllerContext:
    """State shared by all controllers of one engine."""

    engine: Engine
    files: TaskFiles
    sockets: ClusterSockets
    networks: BridgeNetworks
    dns_clients: DnsClients
    dirs: TaskDirs
    processes: ContainerProcesses
    path_calls: PathCalls
    builds: LocalBuilds
    volumes: KeptVolumes
    owner: str
    clock: Clock
    node: Callable[[], api.Node]
    features: Callable[[], EngineFeatures]
    on_exit: Callable[[str], None]
    """Called with the ID of an exited task, whose container is kept but must not run."""
    on_abandon: Callable[[str], None]
    """Like `on_exit`, for a task that was lost although its container may be running."""
    on_reset: Callable[[str], None]
    """Called with the ID of an exited task whose container may run again."""
    on_remove: Callable[[str], None]
    """Called with the ID of a task that has been removed completely."""


class DockerController:
    """The `Controller` implementation for a container."""

    def __init__(
        self,
        task: api.Task,
        dependencies: Dependencies,
        context: ControllerContext,
    ) -> None:
        self._task = task
        self._dependencies = dependencies
        self._context = context
        self._engine = context.engine
        self._name = container.name(task)
        self._calls = TaskCalls(context.path_calls, task, dependencies.report_delay)
        self._dns = TaskDns(
            task, context.engine, context.dirs, context.dns_clients, context.features
        )
        self._created_at = context.clock.monotonic()
        self._container_id = task.status.container.container_id
        self._pid = task.status.container.pid
        self._progress = outages.progress_of(task.status)
        self._is_prepared = task.status.state == api.TaskState.READY
        self._reported_outage: float | None = None
        self._seen = Watched(ContainerState("", "unknown", 0, 0))

    async def update(self, task: api.Task) -> None:
        self._task = task

    async def prepare(self) -> None:
        """Validate the spec against the engine, pull the image, and create the container."""
        await self._across_outages(self._prepare)

    async def start(self) -> None:
        await self._across_outages(self._start_once)

    async def wait(self) -> None:
        await self._across_outages(self._supervise, is_quiet=True)

    async def wait_stop_reason(self) -> tuple[StopReason, str] | None:
        if not self._task.spec.container.mounts:
            return None
        if socket := await asyncio.to_thread(self._context.sockets.find, self._task.id):
            await self._seen.wait_until(lambda: self._seen.value.pid)
            await wait_relay_exit(socket)
            with suppress(GoneError, TemporaryError):
                await self._state()
            if not self._seen.value.has_exited:
                error = tasks.engine_lost_message(self._task.id, "Docker socket relay")
                return StopReason.LOST, error
        return None

    async def watch_health(self, initial: Health) -> Updates | None:  # noqa: ARG002 - the engine has it
        async def follow() -> Updates:
            while True:
                changed, current = self._seen.next, self._seen.value
                if current.has_health_check and not current.has_exited:
                    yield Health(HealthState(current.health), output=current.health_output)
                await changed.wait()

        await self._seen.wait_until(lambda: self._seen.value.id)
        return follow() if self._seen.value.has_health_check else None

    async def processes(self) -> Processes:
        await self._seen.wait_until(lambda: self._seen.value.id)
        is_rootless = "rootless" in self._context.features().security
        return processes.locate(self._seen.value, is_rootless=is_rootless)

    async def shutdown(self) -> None:
        """Send the stop signal, then SIGKILL after the grace period, and wait for the exit."""
        with suppress(EngineLostError):
            await self._across_outages(self._shut_down)

    async def terminate(self) -> None:
        try:
            await self._kill("SIGKILL")
            await self._wait_exited()
        except GoneError:
            log.debug("nothing to terminate", extra=fields(task=self._name))
        await self._mark_exited()

    async def signal(self, signum: int) -> None:
        try:
            await self._engine.call(lambda client: client.kill(self._name, signum))
        except ConflictError as error:
            raise GoneError("the task is not running") from error

    async def replace_files(self) -> None:
        node = self._context.node()
        spec = expand_spec(self._task, node)
        mounted = (await self._engine.inspect(self._name))["HostConfig"].get("Mounts") or ()
        sources = {mount["Target"]: mount.get("Source", "") for mount in mounted}
        payloads = Payloads(self._task, spec, node, self._dependencies)
        await asyncio.to_thread(self._context.files.replace, self._task.id, spec, payloads, sources)

    async def exec(self, request: ExecRequest) -> ExecProcess:
        return await exec_process.start(self._engine, self._name, request)

    async def reset(self) -> None:
        """Allow the same container to start again, which preserves its logs."""
        if self._engine.outage_start is not None:
            await self._engine.wait_reachable()
        try:
            await self._stop(await self._state())
            current = await self._state()
        except GoneError:
            log.debug("no container to reset", extra=fields(task=self._name))
        else:
            marker = (self._task.id, RunMarker.DISCARDED.value, run_id(current))
            with suppress(OSError):
                await asyncio.to_thread(self._context.dirs.write, *marker)
        self._context.on_reset(self._task.id)

    async def remove(self) -> None:
        """Remove the container, its files and the anonymous volumes that are not kept."""
        await self._remove_container()
        await self._mark_exited()
        self._context.on_remove(self._task.id)
        if self._task.networks:
            await self._context.networks.prune()
        await asyncio.wrap_future(self._context.dirs.remove(self._task.id))

    async def close(self) -> None:
        """Do nothing; the controller holds no resources."""

    async def container_status(self) -> api.ContainerStatus:
        try:
            return (await self._state()).to_status()
        except GoneError:
            return api.ContainerStatus()

    async def build(self) -> api.TaskStatus.Build | None:
        return await self._context.builds.describe(self._task, self._name)

    async def exited_at(self) -> float:
        current = await self._state()
        return current.finished[0] + current.finished[1] / 1e9 if current.has_exited else 0.0

    async def port_status(self) -> api.PortStatus:
        """Return the container's current host-mode port bindings."""
        try:
            inspected = await self._engine.inspect(self._name)
        except GoneError:
            return api.PortStatus()
        return ports.to_status(self._task, inspected["NetworkSettings"].get("Ports") or {})

    async def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:
        """Stream the container's output. With `follow`, wait for it to start first."""
        if options.follow:
            await self._wait_started()
        origin = Origin(self._task.service_id, self._task.node_id, self._task.id)
        tty = (await self._state()).tty
        messages = output.read(self._engine, self._name, origin, options, tty=tty)
        async with aclosing(messages):
            async for message in messages:
                yield message

    async def _across_outages(
        self, step: Callable[[], Awaitable[None]], *, is_quiet: bool = False
    ) -> None:
        """Run a step, and repeat it after an outage of the engine unless the task is lost.

        Unless `is_quiet` is set, each outage is first reported in the task's status.
        """
        while True:
            try:
                return await step()
            except TemporaryError as error:
                if await self._engine.is_reachable():
                    raise
                if not is_quiet and self._reported_outage != self._engine.outage_start:
                    self._reported_outage = self._engine.outage_start
                    raise InProgressError(self._engine.error) from error
            has_exited = await first_of(self._engine.wait_reachable(), self._wait_lost())
            if has_exited is not None and self._engine.outage_start is not None:
                if not has_exited:
                    self._context.on_abandon(self._task.id)
                await self._mark_exited()
                raise EngineLostError(self._task.id)

    async def _wait_lost(self) -> bool:
        """Wait until the task is lost, and return whether its container was seen to have exited."""
        context, has_exited = self._context, False
        since = max(self._engine.outage_start or 0.0, self._created_at)
        while True:
            if self._container_id and self._progress is not Progress.UNSTARTED:
                if await processes.wait_exit(self._container_id, self._pid, context.clock):
                    self._progress, has_exited = Progress.STARTED, True
                has_exited |= self._progress is Progress.STARTED and context.processes.are_visible
            live_restore = bool(self._engine.info.get("LiveRestoreEnabled"))
            seconds = outages.patience(
                self._task, self._progress, has_exited=has_exited, live_restore=live_restore
            )
            if seconds is None:
                await asyncio.Event().wait()
            elif (remaining := since + seconds - context.clock.monotonic()) > 0:
                await context.clock.sleep(remaining)
            else:
                return has_exited

    async def _prepare(self) -> None:
        await self._engine.wait_connected()
        spec = expand_spec(self._task, self._context.node())
        requirements.check(self._task, spec, self._context.features())
        self._config(spec)  # Reject an invalid spec before any side effects.
        await compose_guard.check(self._engine, self._task)
        if paths := mounts.host_paths(spec, self._dependencies.volumes):
            await self._calls.run(probe, paths)  # A container that waits for one cannot be removed.
        if not (await self._exists() and await self._reuse_container(spec)):
            async with self._context.builds.provide(self._task, spec):
                with self._context.networks.reserve(self._dependencies.networks):
                    for network in self._dependencies.networks:
                        await self._context.networks.ensure(network)
                    await self._create(spec)
        if self._dependencies.networks:
            await self._context.networks.connect(self._name, self._dependencies.networks)
        await self._dns.prepare(spec)
        self._is_prepared = True

    async def _start_once(self) -> None:
        if await self._discard_if_incomplete():
            await self._prepare()
        current = await self._state()
        if current.is_created or await self._is_marked(RunMarker.DISCARDED, current):
            async with self._context.volumes.lock(self._task, self._name):
                await self._start()
            await self._follow_runs(lambda _: True)
        else:
            raise AlreadyStartedError(f"task {self._task.id} was already started")

    async def _discard_if_incomplete(self) -> bool:
        """Return whether a container that waited for its start has to be created again.

        `docker system prune` deletes such a container, and a boot deletes its secrets and configs.
        """
        try:
            inspected = await self._engine.inspect(self._name)
        except GoneError:
            return self._is_prepared and self._progress is Progress.UNSTARTED
        sources = (mount.get("Source", "") for mount in inspected["HostConfig"].get("Mounts") or ())
        own = [Path(source) for source in sources if f"/{self._task.id}/" in source]
        if not state.read(inspected).is_created or await asyncio.to_thread(
            all, map(Path.exists, own)
        ):
            return False
        await self._remove_container()
        return True

    async def _supervise(self) -> None:
        self._progress = Progress.STARTED
        try:
            if not (self._container_id and self._context.processes.are_visible):
                await self._state()  # An adopted container has not been observed yet.
            current = await self._follow_runs(lambda s: s.has_exited)
            while current.has_exited and await self._is_restarted():
                current = await self._follow_runs(lambda s: s.has_exited)
        except GoneError:  # A renamed container may still be running.
            await self._mark_exited()
            raise
        is_lost = await self._is_marked(RunMarker.INTERRUPTED, current)
        is_lost = is_lost or await self._engine.was_stopped_by_engine(current)
        await self._mark_exited()
        if error := EngineLostError(self._task.id) if is_lost else state.exit_error(current):
            raise error

    async def _shut_down(self) -> None:
        try:
            current = await self._state()
            await self._stop(current)
        except GoneError:
            log.debug("nothing to shut down", extra=fields(task=self._name))
        await self._mark_exited()

    async def _exists(self) -> bool:
        """Return whether the container exists. Raise RejectedError on a name conflict."""
        try:
            inspected = await self._engine.inspect(self._name)
        except GoneError:
            return False
        if inspected["Config"]["Labels"].get(container.TASK_ID_LABEL) != self._task.id:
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
        files = await self._write_files(spec)
        files += await asyncio.to_thread(self._context.sockets.create, self._task, spec)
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
        return current.has_exited and await asyncio.to_thread(
            marker.applies, self._context.dirs, self._task.id, current
        )

    async def _create(self, spec: api.ContainerSpec) -> None:
        files = await self._write_files(spec)
        sockets = await asyncio.to_thread(self._context.sockets.create, self._task, spec)
        resolver_files = await self._dns.create_mounts(spec)
        try:
            try:
                await self._create_from(self._config(spec, [*files, *resolver_files], sockets))
            except ExecutorError as error:
                if isinstance(error, TemporaryError) or not resolver_files:
                    raise
                # A confined engine, such as a snap, may not see the state directory.
                await self._create_from(self._config(spec, files, sockets))
                extra = fields(task=self._name, reason=error)
                log.warning("failed to configure DNS for a container", extra=extra)
        except TemporaryError:
            raise  # The container may have been created anyway, so keep its files.
        except ExecutorError:
            await self._mark_exited()
            raise

    async def _create_from(self, config: dict[str, Any]) -> None:
        await self._context.volumes.add_to(config, self._task)
        if self._context.features().api_version >= requirements.START_INTERVAL_VERSION:
            image = await self._engine.call(lambda client: client.inspect_image(config["Image"]))  # type: ignore[no-untyped-call]
            container.check_early(config, image)
        try:
            response = await self._call_mounting(
                lambda client: client.create_container_from_config(config, self._name)  # type: ignore[no-untyped-call]
            )
        except ConflictError as error:
            if not await self._exists():  # A request that timed out has reserved the name.
                raise TemporaryError("Docker Engine is still creating the container") from error
        else:
            for warning in response.get("Warnings") or ():
                log.warning(
                    "warning from the Docker engine", extra=fields(task=self._name, reason=warning)
                )

    def _config(
        self,
        spec: api.ContainerSpec,
        files: Sequence[Mapping[str, object]] = (),
        sockets: Sequence[Mapping[str, object]] = (),
    ) -> dict[str, Any]:
        volumes = self._dependencies.volumes
        overlays = self._dependencies.networks
        payloads = Payloads(self._task, spec, self._context.node(), self._dependencies)
        return container.config(
            self._task,
            spec,
            self._context.owner,
            volumes,
            files,
            overlays=overlays,
            sockets=sockets,
            secret_variables=payloads.variables(),
        )

    async def _write_files(self, spec: api.ContainerSpec) -> list[dict[str, object]]:
        payloads = Payloads(self._task, spec, self._context.node(), self._dependencies)
        root = self._context.features().root
        return await asyncio.to_thread(
            self._context.files.write, self._task.id, spec, payloads, root
        )

    async def _start(self) -> None:
        self._progress = Progress.START_REQUESTED
        try:
            await self._call_mounting(lambda client: client.start(self._name))
        except (TemporaryError, GoneError):
            raise
        except ExecutorError as error:
            await self._mark_exited()
            raise ExecutorError(f"starting container failed: {error}") from error
        self._progress = Progress.STARTED

    async def _call_mounting(self, operation: Callable[[APIClient], Any]) -> Any:
        """Make a call in which the engine accesses the mounts, and report one that hangs."""
        spec = expand_spec(self._task, self._context.node())
        async with (
            self._calls.probing(mounts.host_paths(spec, self._dependencies.volumes)),
            self._calls.reporting(lambda: mounts.describe_remote_volumes(spec)),
        ):
            return await self._engine.call(operation)

    async def _is_restarted(self) -> bool:
        """Return whether a signalled container starts again soon, as after `docker restart`."""
        if not self._engine.was_signalled(self._task.id):
            return False
        try:
            async with time_limit(_RESTART_TIMEOUT):
                await self._wait(lambda s: not s.has_exited)
        except TimeoutError:
            return False
        log.info("container was restarted manually", extra=fields(task=self._name))
        return True

    async def _stop(self, current: ContainerState) -> None:
        if current.has_exited or current.is_created:
            return
        await self._kill(current.stop_signal or _DEFAULT_STOP_SIGNAL)
        grace = defaults.stop_grace(self._task.spec)
        if not await first_of(self._wait_exited(), self._context.clock.sleep(grace)):
            await self._kill("SIGKILL")
            await self._wait_exited()

    async def _kill(self, signal: str) -> None:
        try:
            await self._engine.call(lambda client: client.kill(self._name, signal))
        except ConflictError:
            log.debug("container is not running", extra=fields(task=self._name))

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

    async def _follow_runs(self, until: Callable[[ContainerState], bool]) -> ContainerState:
        """Wait for a state, and redirect DNS in each run, including one from `docker restart`."""
        while True:
            current = await self._wait(lambda s: until(s) or self._dns.needs_redirect(s))
            if not self._dns.needs_redirect(current):
                return current
            await self._dns.redirect(current)

    async def _wait_exited(self) -> ContainerState:
        return await self._wait(lambda s: s.has_exited or s.is_created)

    async def _wait(self, until: Callable[[ContainerState], bool]) -> ContainerState:
        def is_reached(current: ContainerState) -> bool:
            self._seen.set(current)
            return until(current)

        return await self._observe(await self._engine.wait(self._name, self._task.id, is_reached))

    async def _state(self) -> ContainerState:
        return await self._observe(await self._engine.state(self._name))

    async def _observe(self, current: ContainerState) -> ContainerState:
        """Remember what is needed to find the container's processes without the engine."""
        self._seen.set(current)
        self._container_id, self._pid = current.id, current.pid
        if current.pid:
            self._progress = Progress.STARTED
            await self._context.processes.observe(current)
        return current

    async def _mark_exited(self) -> None:
        """Record that the container must not run again, and delete its secrets and configs."""
        self._context.on_exit(self._task.id)
        await asyncio.to_thread(self._context.files.remove, self._task.id)
