"""One task as a program of a supervisord."""

import asyncio
import shutil
import signal
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.api import labels, options, tasks, times
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    ExitError,
    GoneError,
    RejectedError,
    TemporaryError,
)
from workers.agent.executors.supervisor import command, health, lookup, output, program
from workers.agent.executors.supervisor.checks import Checks, build_child
from workers.agent.executors.supervisor.credentials import TaskCredentials
from workers.agent.executors.supervisor.health import Health, HealthCheck, HealthState
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.messages import HostInfo, ProgramSettings, ProgramStatus
from workers.agent.executors.supervisor.task_network import TaskNetwork

log = get_logger(__name__)

_PRIVATE: Final = 0o700
_CHECK_AGAIN_SECONDS: Final = 1.0

Expand = Callable[[api.Task, int], api.ContainerSpec]


@dataclass(frozen=True, slots=True)
class _Plan:
    """A task's spec, resolved against this host."""

    container: api.ContainerSpec
    settings: ProgramSettings
    context: lookup.TaskContext


class SupervisorController:
    """Drives one program; the Controller of executors/__init__.py."""

    def __init__(
        self,
        task: api.Task,
        directory: Path,
        link: Link,
        clock: Clock,
        *,
        expand: Expand,
        credentials: TaskCredentials,
        checks: Checks,
        network: TaskNetwork,
        volumes: Sequence[MountedVolume] = (),
    ) -> None:
        self._task = task
        self._directory = directory
        self._link = link
        self._clock = clock
        self._expand = expand
        self._credentials = credentials
        self._checks = checks
        self._network = network
        self._volumes = volumes
        self._plan: _Plan | None = None  # None if an earlier agent prepared the task
        self._stop_requested = False
        self._prepares_at_start = False

    async def update(self, task: api.Task) -> None:
        self._task = task

    async def prepare(self) -> None:
        """Check the spec against this host, make the task's directory, and add the program."""
        try:
            await self._prepare()
        except RejectedError:
            if not _waits_for_dependencies(self._task):
                raise
            self._prepares_at_start = True  # A dependency may create the missing file or user.

    async def start(self) -> None:
        """Start the process, and return once it is ready and its health check has passed."""
        if self._prepares_at_start:
            await self._prepare()
            self._prepares_at_start = False
        was_started = (await self._known()).started
        service = options.of_task(self._task)
        if not was_started:
            if service.node_env_file and self._plan:
                await self._reload_env_files()
            client = await self._link.wait_connected()
            await client.start(self._task.id)
        status = await self._link.wait(self._task.id, lambda s: s.ended or s.state == "RUNNING")
        if status.failure or (status.ended and service.notify):
            await self._raise_for_exit(await self._ended())
        if not status.ended:
            await self._watch(Health(), {HealthState.HEALTHY, HealthState.UNHEALTHY})
        if was_started:
            raise AlreadyStartedError(f"task {self._task.id} was started before")

    async def wait(self) -> None:
        """Return when it ended with status 0; an unhealthy one is stopped and fails."""
        if not (await self._known()).ended:
            await self._watch(Health(HealthState.HEALTHY), {HealthState.UNHEALTHY})
        await self._raise_for_exit(await self._ended())

    async def shutdown(self) -> None:
        """The stop signal, then after its grace period SIGKILL; returns when nothing is left."""
        client = await self._link.wait_connected()
        await self._end(client.stop)

    async def terminate(self) -> None:
        client = await self._link.wait_connected()
        await self._end(client.kill)

    async def reset(self) -> None:
        """Discard the last run so that the task can run again, with the same logs and port."""
        await self.terminate()
        await self._link.release_id(self._task.id)
        await asyncio.to_thread((self._directory / program.STARTED_MARKER).unlink, missing_ok=True)
        self._plan, self._stop_requested = None, False

    async def remove(self) -> None:
        await self.terminate()
        await self._link.remove(self._task.id)
        await self._credentials.discard()
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)
        self._network.release()

    async def close(self) -> None:
        """Nothing is held."""

    async def container_status(self) -> api.ContainerStatus:
        status = await self._link.status(self._task.id)
        if status is None:
            return api.ContainerStatus()
        return api.ContainerStatus(
            container_id=status.namespec, pid=status.pid, exit_code=status.exit_code
        )

    async def port_status(self) -> api.PortStatus | None:
        return program.port_status(self._task, self._network.port)

    async def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:
        context = api.LogContext(
            service_id=self._task.service_id, node_id=self._task.node_id, task_id=self._task.id
        )
        async for line in output.read(self._directory, options, self._clock, self._has_ended):
            yield api.LogMessage(
                context=context,
                timestamp=times.timestamp(line.time),
                stream=line.stream,
                data=line.data,
            )

    async def _host(self) -> HostInfo:
        await self._link.wait_connected()
        assert self._link.info is not None
        return self._link.info

    async def _prepare(self) -> None:
        if not await self._link.status(self._task.id):
            plan = await asyncio.to_thread(self._prepare_files, await self._host())
            await self._add_program(plan)

    async def _reload_env_files(self) -> None:
        """Replace the prepared program: its files may have changed while it waited to start."""
        try:
            plan = await asyncio.to_thread(self._prepare_files, await self._host())
        except RejectedError:
            await self.terminate()
            raise
        if plan != self._plan:
            await self._link.release_id(self._task.id)
            await self._add_program(plan)

    async def _add_program(self, plan: _Plan) -> None:
        await self._credentials.write(plan.container, plan.context.account)
        await self._link.add(plan.settings)
        self._plan = plan

    def _prepare_files(self, host: HostInfo) -> _Plan:
        """Resolve the spec against this host and create the task's directory. Blocks."""
        self._network.allocate_port()
        container = self._expand(self._task, self._network.port)
        program.check(self._task, container)
        context = lookup.for_new_task(container, options.of_task(self._task), host)
        settings = self._settings(container, context, host.unavailable)
        file = command.find(
            settings.argv,
            settings.environment.get("PATH", program.DEFAULT_PATH),
            settings.directory,
            must_exist=not context.creates(settings.directory),
        )
        mounts = program.mounts(container, self._volumes, host.uid)
        self._make_directory(settings.started_mark)
        mounts += self._network.mounts(host.uid)
        return _Plan(container, replace(settings, file=file, mounts=mounts), context)

    def _adopt(self, host: HostInfo, pid: int) -> _Plan:
        """Rebuild the plan of a running task, without checking that it could start now. Blocks."""
        container = self._expand(self._task, self._network.port)
        try:
            context = lookup.for_running_task(container, options.of_task(self._task), host, pid)
        except OSError as error:
            raise TemporaryError(f"cannot inspect process {pid}: {error.strerror}") from error
        return _Plan(container, self._settings(container, context, {}), context)

    def _settings(
        self, container: api.ContainerSpec, context: lookup.TaskContext, unavailable: dict[str, str]
    ) -> ProgramSettings:
        settings = program.settings(
            self._task,
            container,
            context,
            directory=self._directory,
            credentials=self._credentials.directory(),
            unavailable=unavailable,
            port=self._network.port,
        )
        if variables := self._network.environment():
            return replace(settings, environment=variables | settings.environment)
        return settings

    async def _raise_for_exit(self, status: ProgramStatus) -> None:
        """Raise unless the process finished successfully. An interrupted process never has."""
        was_interrupted = status.state == "STOPPED" and not self._stop_requested
        if was_interrupted and await self._link.is_shutting_down():
            raise _gone(self._task.id)
        if error := exit_error(status, options.of_task(self._task).exit_codes):
            raise error
        if was_interrupted:
            raise ExitError(status.exit_code, "task: stopped through supervisord")

    async def _watch(self, known: Health, verdicts: set[HealthState]) -> None:
        """Return at one of the verdicts, or raise how it ended; stop it where it is unhealthy."""
        check = health.parse(self._task.spec.container.healthcheck)
        if check is None:
            return
        judging = asyncio.create_task(self._judge(check, known, verdicts))
        ending = asyncio.create_task(self._ended())
        try:
            await asyncio.wait({judging, ending}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for waiting in (judging, ending):
                waiting.cancel()
            await asyncio.gather(judging, ending, return_exceptions=True)
        if not ending.cancelled():
            await self._raise_for_exit(ending.result())
            return
        found = judging.result()
        if found.state is HealthState.UNHEALTHY:
            await self.shutdown()
            raise ExecutorError(_unhealthy(found))

    async def _judge(self, check: HealthCheck, known: Health, verdicts: set[HealthState]) -> Health:
        status = await self._link.wait(self._task.id, lambda s: s.started)
        probe = partial(self._probe, check)
        async with aclosing(
            health.monitor(known, check, probe, self._clock, status.started_at)
        ) as course:
            async for found in course:
                if found.state in verdicts:
                    return found
        return known

    async def _probe(self, check: HealthCheck) -> health.Result:
        while True:
            status, client = await self._known(), await self._link.wait_connected()
            try:
                if self._plan is None:
                    host = await self._host()
                    self._plan = await asyncio.to_thread(self._adopt, host, status.pid)
                has_mounts = (
                    program.has_volumes(self._plan.container) or self._network.uses_service_dns
                )
                make_child = partial(build_child, supervisord=client.url, has_mounts=has_mounts)
                child = await asyncio.to_thread(make_child, check, self._plan.settings, status)
                return await self._checks.run(check, child)
            except RejectedError as error:
                return health.Result(passed=False, output=str(error))
            except TemporaryError as error:  # which says nothing of the task
                log.warning("cannot run a health check", extra=fields(reason=str(error)))
                await self._clock.sleep(_CHECK_AGAIN_SECONDS)

    def _make_directory(self, started_mark: str) -> None:
        if Path(started_mark).exists():
            raise _gone(self._task.id)  # a task runs once, also after supervisord was replaced
        self._directory.mkdir(mode=_PRIVATE, parents=True, exist_ok=True)

    async def _end(self, ask: Callable[[str], Coroutine[Any, Any, None]]) -> None:
        status = await self._link.status(self._task.id)
        if status is None or status.ended:
            await self._credentials.discard()
            return
        self._stop_requested = True
        try:
            await ask(self._task.id)
            await self._ended()
        except GoneError:
            return  # supervisord ended meanwhile, and took it along

    async def _known(self) -> ProgramStatus:
        status = await self._link.status(self._task.id)
        if status is None:
            await self._credentials.discard()
            raise _gone(self._task.id)
        return status

    async def _ended(self) -> ProgramStatus:
        """Its last status; what only the running task was to see is gone by then."""
        try:
            status = await self._link.wait(self._task.id, lambda status: status.ended)
        except GoneError:
            await self._credentials.discard()
            raise
        await self._credentials.discard()
        return status

    async def _has_ended(self) -> bool:
        status = await self._link.status(self._task.id)
        return status is None or status.ended


def _waits_for_dependencies(task: api.Task) -> bool:
    """Return whether the task's dependencies may still have to run.

    That excludes an update: its dependencies are met, and the old task stops once it is prepared.
    """
    return (
        task.desired_state == api.TaskState.READY
        and bool(options.of_task(task).depends_on)
        and labels.REPLACES not in task.annotations.labels
    )


def exit_error(status: ProgramStatus, codes: Collection[int]) -> ExecutorError | None:
    """The error of an exited program; None where its exit code is one of those expected."""
    if status.failure:
        return ExecutorError(f"task: cannot start: {status.failure}")
    if not status.signal and status.exit_code in codes:
        return None
    if not status.exit_code:
        return ExitError(0, "task: exit (0), which its exit codes do not name")
    reason = f"task: non-zero exit ({status.exit_code})"
    if status.out_of_memory == "host":
        reason += ": out of memory: this host's ran out, not the task's own limit"
    elif status.out_of_memory:
        reason += ": out of memory: it reached its memory limit"
    elif status.signal:
        reason += f": {_signal_name(status.signal)}"
    return ExitError(status.exit_code, reason)


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"


def _unhealthy(found: Health) -> str:
    said = f": {found.output}" if found.output else ""
    return f"task: unhealthy: {found.failures} health checks failed in a row{said}"


def _gone(task_id: str) -> GoneError:
    return GoneError(tasks.engine_lost_message(task_id))
