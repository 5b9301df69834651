"""The controller that runs a task as a supervisord program."""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.api.protos.exec_pb2 import ExecRequest
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import background, time_limit
from swarmd.rules import defaults
from swarmd.rules.lifecycle import node_loss, one_off, reloads
from swarmd.rules.replicas import traits
from swarmd.rules.runtime.log_blocks import Origin
from swarmd.rules.settings import options
from swarmd.state.task_dirs import TaskDirs
from workers.agent.executors import health
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    ExitError,
    GoneError,
    InProgressError,
    RejectedError,
    StoppedError,
)
from workers.agent.executors.exec import ExecProcess
from workers.agent.executors.health import Health, HealthCheck
from workers.agent.executors.path_calls import HungPathError
from workers.agent.executors.supervisor import main_process, output, program, survivors
from workers.agent.executors.supervisor.checks import Checks
from workers.agent.executors.supervisor.credentials import TaskCredentials
from workers.agent.executors.supervisor.link import Link
from workers.agent.executors.supervisor.messages import RESTARTED, ProgramStatus
from workers.agent.executors.supervisor.planner import Plan, Planner
from workers.agent.executors.supervisor.task_files import TaskFiles
from workers.agent.executors.supervisor.task_network import TaskNetwork

_STOP_STATES: Final = ("STOPPING", "STOPPED")


class SupervisorController:
    """The `Controller` implementation for a host process."""

    def __init__(
        self,
        task: api.Task,
        directory: Path,
        link: Link,
        clock: Clock,
        *,
        planner: Planner,
        dirs: TaskDirs,
        credentials: TaskCredentials,
        checks: Checks,
        network: TaskNetwork,
        lock_directories: Callable[[], Awaitable[None]],
        files: TaskFiles | None = None,
    ) -> None:
        self._task = task
        self._directory = directory
        self._dirs = dirs
        self._link = link
        self._clock = clock
        self._planner = planner
        self._files = files
        self._credentials = credentials
        self._checks = checks
        self._network = network
        self._lock_directories = lock_directories
        # An earlier agent has prepared such a task, possibly in the supervisord of another boot.
        self._prepares_at_start = task.status.state == api.TaskState.READY

    async def update(self, task: api.Task) -> None:
        self._task = task
        self._planner.update(task)

    async def prepare(self) -> None:
        """Validate the spec against this host, create the task directory, and add the program."""
        try:
            await self._prepare()
        except RejectedError:
            if not _waits_for_dependencies(self._task):
                raise
            self._prepares_at_start = True  # A dependency may create the missing file or user.

    async def start(self) -> None:
        """Start the process, and return once it is ready."""
        if self._prepares_at_start:
            await self._prepare()
            self._prepares_at_start = False
            self._require_lease_check()
        was_started = (await self._require_status()).started
        service = options.of_task(self._task)
        if not was_started:
            if service.node_env_file and self._planner.current:
                await self._reload_env_files()
            if self._files is not None:
                await self._files.check_data()
            await self._lock_directories()
            client = await self._link.wait_connected()
            await self._network.isolate(client.url)
            await client.start(self._task.id)
        async with self._planner.starting():
            status = await self._link.wait(
                self._task.id, lambda s: _main_has_exited(s) or s.state == "RUNNING"
            )
        if status.failure or (_main_has_exited(status) and service.notify):
            await self._raise_for_exit(await self._wait_replaceable())
        if was_started:
            raise AlreadyStartedError(f"task {self._task.id} was already started")

    async def wait(self) -> None:
        async with contextlib.AsyncExitStack() as stack:
            if options.of_task(self._task).sandbox:
                await stack.enter_async_context(background(self._planner.follow_paths(self._clock)))
            await self._raise_for_exit(await self._wait_replaceable())

    async def wait_stop_reason(self) -> tuple[StopReason, str] | None:
        with contextlib.suppress(GoneError):
            status = await self._link.wait(self._task.id, lambda s: s.ended or bool(_stop_of(s)))
            return None if status.ended else _stop_of(status)
        return None

    async def watch_health(self, initial: Health) -> health.Updates | None:
        config = self._task.spec.container.healthcheck
        if (command := self.health_probe()) is None:
            return None
        check, clock = health.schedule(config, program.health_command(config)), self._clock
        probe = partial(health.probe_until_result, command, self._task, clock)
        started_at = (await self._require_status()).started_at
        return health.monitor(initial, check, probe, clock, started_at)

    def health_probe(self) -> health.Probe | None:
        config = self._task.spec.container.healthcheck
        argv = program.health_command(config)
        return partial(self._probe, health.schedule(config, argv)) if argv else None

    async def processes(self) -> health.Processes:
        status = await self._require_status()
        return health.Processes(
            status.pid,
            status.started_at,
            main_process.cgroup_of(status),
            self._network.port,
            self._task.id,
            has_own_network=self._network.is_private,
        )

    async def shutdown(self) -> None:
        """Send the stop signal, then SIGKILL after the grace period; wait for all processes."""
        client = await self._link.wait_connected()
        await self._stop(client.stop)

    async def terminate(self) -> None:
        client = await self._link.wait_connected()
        await self._stop(client.kill)

    async def signal(self, signum: int) -> None:
        status = await self._require_running()
        pid = main_process.find(status, sandbox=options.of_task(self._task).sandbox)
        try:
            os.kill(pid, signum)  # supervisord cannot send real-time signals
        except OSError as error:
            raise ExecutorError(f"cannot signal process {pid}: {error.strerror}") from error

    async def run_reload_command(self) -> None:
        status, text = await self._require_running(), options.of_task(self._task).reload_command
        child = main_process.shell_command(text, await self._planner.context(status), status)
        failure, printed = await self._checks.run_command(child, reloads.COMMAND_TIMEOUT)
        if failure:
            raise ExecutorError(conditions.with_output(f"the reload command {failure}", printed))

    async def stop_problem(self) -> str:
        status = await self._link.status(self._task.id)
        return status.stop_problem if status else ""

    async def replace_files(self) -> None:
        plan = await self._planner.adopt(await self._require_status())
        await self._credentials.replace(plan.container, plan.context.account)

    async def exec(self, request: ExecRequest) -> ExecProcess:
        return await self._planner.exec(request, await self._require_status())

    async def reset(self) -> None:
        """Discard the last run so that the task can run again, with the same logs and port."""
        await self.terminate()
        await self._link.release_id(self._task.id)
        await self._planner.reset()

    async def remove(self) -> None:
        status = await self._link.status(self._task.id)
        await (self.shutdown() if status and status.survivors else self.terminate())
        await self._link.remove(self._task.id)
        await self._credentials.discard()
        await asyncio.wrap_future(self._dirs.remove(self._task.id))
        self._network.release()

    async def close(self) -> None:
        if self._files is not None:
            await self._files.close()

    async def container_status(self) -> api.ContainerStatus:
        status = await self._link.status(self._task.id)
        if status is None:
            return api.ContainerStatus()
        return api.ContainerStatus(
            container_id=status.namespec, pid=status.pid, exit_code=status.exit_code
        )

    async def exited_at(self) -> float:
        status = await self._link.status(self._task.id)
        return status.ended_at if status and status.ended else 0.0

    async def port_status(self) -> api.PortStatus | None:
        return self._network.port_status()

    def logs(self, options: api.LogSubscriptionOptions) -> AsyncIterator[api.LogMessage]:
        task = self._task
        origin = Origin(one_off.service_id(task), task.node_id, task.id)
        return output.read(self._directory, origin, options, self._clock, self._has_exited)

    async def _prepare(self) -> None:
        if not await self._link.status(self._task.id):
            await self._planner.install_files()
            await self._add_program(await self._planner.plan())

    async def _reload_env_files(self) -> None:
        """Replace the prepared program: its files may have changed while it waited to start."""
        try:
            plan = await self._planner.plan()
        except RejectedError:
            await self.terminate()
            raise
        if plan != self._planner.current:
            await self._link.release_id(self._task.id)
            await self._add_program(plan)
            self._require_lease_check()

    def _require_lease_check(self) -> None:
        """Have the start repeated, and so the lease checked, after an at-most-one task is added.

        The lease guard can cancel only a program that supervisord has when the lease expires.
        """
        if node_loss.lease_seconds(self._task):
            raise InProgressError("checking the task's lease")

    async def _add_program(self, plan: Plan) -> None:
        context = plan.context
        await self._credentials.write(plan.container, context.account, context.secret_variables)
        await self._link.add(plan.settings)
        self._planner.current = plan

    async def _raise_for_exit(self, status: ProgramStatus) -> None:
        """Raise unless the process finished successfully. An interrupted process never has."""
        self._planner.warn("")
        if status.failure == RESTARTED:
            raise StoppedError(StopReason.RESTART)
        was_interrupted = status.state == "STOPPED"
        if was_interrupted and await self._link.is_shutting_down():
            raise _gone_error(self._task.id)
        error = exit_error(status, options.of_task(self._task).exit_codes)
        if was_interrupted and not status.failure:
            raise ExitError(
                status.exit_code, TaskCondition.STOPPED_EXTERNALLY.text(error or "task")
            )
        if error:
            raise error
        if status.has_daemon and _must_keep_running(self._task):  # Its exit code is unknown.
            raise ExitError(0, "task: its background process has exited")

    async def _probe(self, check: HealthCheck) -> health.Result:
        try:
            child = await self._planner.check_child(check, await self._require_status())
            return await self._checks.run(check, child)
        except (RejectedError, HungPathError) as error:
            return health.Result(passed=False, output=str(error))

    async def _stop(self, request_stop: Callable[[str], Coroutine[Any, Any, None]]) -> None:
        self._planner.warn("")
        if self._files is not None:
            await self._files.stop()
        status = await self._link.status(self._task.id)
        if status is None or status.ended:
            await self._credentials.discard()
            return
        try:
            await request_stop(self._task.id)
            await self._wait_exited()
        except GoneError:
            return  # supervisord exited in the meantime, which stopped the task.

    async def _require_status(self) -> ProgramStatus:
        status = await self._link.status(self._task.id)
        if status is None:
            await self._credentials.discard()
            raise _gone_error(self._task.id)
        return status

    async def _require_running(self) -> ProgramStatus:
        status = await self._link.status(self._task.id)
        if status and status.pid:  # After a launcher has exited, the next status has the daemon.
            status = await self._wait_briefly(lambda s: not s.pid or main_process.exists(s.pid))
        if status is None or not status.pid or status.survivors:
            raise GoneError("the task is not running")
        return status

    async def _wait_replaceable(self) -> ProgramStatus:
        """Wait until the main process has exited and another task can take its place."""
        status = await self._wait_main_exited()
        if not (status.ended or traits.of_task(self._task).must_finish):
            status = await self._wait_briefly(lambda s: s.ended)
            if killed := await asyncio.to_thread(survivors.kill_listeners, status.survivors):
                status = await self._wait_briefly(lambda s: killed.isdisjoint(s.survivors))
            if status.survivors and survivors.may_overlap(self._task, status.survivors):
                return status
        return status if status.ended else await self._wait_exited()

    async def _wait_briefly(self, until: Callable[[ProgramStatus], bool]) -> ProgramStatus:
        with contextlib.suppress(TimeoutError):
            async with time_limit(survivors.WAIT_SECONDS):
                await self._link.wait(self._task.id, until)
        return await self._wait_status(lambda _: True)

    async def _wait_main_exited(self) -> ProgramStatus:
        return await self._wait_status(_main_has_exited)

    async def _wait_exited(self) -> ProgramStatus:
        return await self._wait_status(lambda status: status.ended)

    async def _wait_status(self, until: Callable[[ProgramStatus], bool]) -> ProgramStatus:
        """Wait for a status, and delete the program's credentials if it has ended."""
        try:
            status = await self._link.wait(self._task.id, until)
        except GoneError:
            await self._credentials.discard()
            raise
        if status.ended:
            await self._credentials.discard()
        return status

    async def _has_exited(self) -> bool:
        status = await self._link.status(self._task.id)
        return status is None or status.ended


def _main_has_exited(status: ProgramStatus) -> bool:
    return status.ended or bool(status.survivors)


def _stop_of(status: ProgramStatus) -> tuple[StopReason, str] | None:
    """Return why a program that has not ended is stopping, or must stop."""
    if status.survivors:
        return StopReason.EXITED, ""
    if status.started and status.state in _STOP_STATES:
        is_unready = status.failure not in ("", RESTARTED)
        return StopReason.NOT_READY if is_unready else StopReason.EXTERNAL, ""
    if status.watchdog_failure:
        return StopReason.WATCHDOG, f"task: unhealthy: {status.watchdog_failure}"
    return None


def _must_keep_running(task: api.Task) -> bool:
    is_restarted = defaults.restart_condition(task.spec) == api.RestartPolicy.ANY
    return is_restarted and not tasks.belongs_to_job(task)


def _waits_for_dependencies(task: api.Task) -> bool:
    """Return whether the task's dependencies may still have to run.

    That excludes an update: its dependencies are met, and the old task stops once it is prepared.
    """
    return (
        task.desired_state == api.TaskState.READY
        and bool(options.of_task(task).depends_on)
        and not TaskLabel.REPLACES.is_set(task)
    )


def exit_error(status: ProgramStatus, codes: Collection[int]) -> ExecutorError | None:
    """Return the error for an exited program, or None if its exit code is in `codes`."""
    if status.state == "UNKNOWN" and status.failure:
        return ExecutorError(f"task: {status.failure}")
    if status.failure:
        return ExecutorError(f"task: cannot start: {status.failure}")
    if not status.signal and status.exit_code in codes:
        return None
    if not status.exit_code:
        return ExitError(0, "task: exit (0), which is not an expected exit code")
    reason = f"task: non-zero exit ({status.exit_code})"
    if status.out_of_memory == "host":
        reason += ": out of memory: the host ran out of memory"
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


def _gone_error(task_id: str) -> GoneError:
    return GoneError(tasks.engine_lost_message(task_id))
