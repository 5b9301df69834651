"""Drive one task to its desired state by calling its controller and recording each status.

Nothing here depends on a session, so a restarted agent supervises its tasks without a manager.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api, masking
from swarmd.api import conditions, defaults, equality, tasks, times
from swarmd.api.conditions import TaskCondition, TaskLabel
from swarmd.api.lifecycle import reloads
from swarmd.api.scheduling.node_problems import ProblemKind
from swarmd.api.settings import options
from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.concurrency import time_limit
from swarmd.logs import fields, get_logger
from swarmd.system.shortages import is_shortage
from workers.agent.executors import Controller, PublishesPorts, Reloadable, RunsCommands
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    ExitError,
    GoneError,
    InProgressError,
    NotReadyError,
    RejectedError,
    RestartRequestedError,
    TemporaryError,
    killed_message,
)
from workers.agent.networks.router import TrafficRouter
from workers.agent.tasks import memory_watch, task_steps
from workers.agent.tasks.reloads import mask_error, reload_task, run_command
from workers.agent.tasks.start_limit import StartLimit
from workers.agent.tasks.statuses import Statuses
from workers.agent.tasks.task_steps import Call, Step
from workers.common.reconcile import Failures

log = get_logger(__name__)

Resolve = Callable[[api.Task, Call], Controller]
"""Creates a task's controller, given the first call to be made. Raises ExecutorError."""


_MIN_RETRY_SECONDS: Final = 1.0
_MAX_RETRY_SECONDS: Final = 30.0
_ENGINE_TIMEOUT: Final = 5.0
_KILLED_EXIT_CODE: Final = 137
_STARTUP_CALLS: Final = frozenset({Call.PREPARE, Call.START})
_STARTED: Final = frozenset({api.TaskState.STARTING, api.TaskState.RUNNING})


class TaskManager:
    """The state machine of one task. `run` returns once the task is removed from this host."""

    def __init__(
        self,
        task: api.Task,
        *,
        resolve: Resolve,
        statuses: Statuses,
        starts: StartLimit,
        clock: Clock,
        rng: Random,
        router: TrafficRouter | None = None,
        on_status: Callable[["TaskManager"], None] = lambda _: None,
        explain_exit: Callable[[str, api.TaskStatus], None] = lambda *_: None,
        before_start: Callable[[api.Task], Awaitable[None]] | None = None,
        before_remove: Callable[[api.Task, Controller], Awaitable[None]] | None = None,
    ) -> None:
        self._task = task
        self._status = task.status
        self._resolve = resolve
        self._statuses = statuses
        self._starts = starts
        self._router = router or TrafficRouter()
        self._on_status = on_status
        self._explain_exit = explain_exit
        self._before_start = before_start
        self._before_remove = before_remove
        self._clock = clock
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self._failures = Failures(f"manage task {tasks.name(task)}", clock, ProblemKind.TASKS)
        self._controller: Controller | None = None
        self._changed = asyncio.Event()
        self._step: Step | None = None
        self._operation: asyncio.Task[None] | None = None
        self._interrupted = False
        self._in_backoff = False
        self._controller_is_stale = False
        self._unassigned = False
        self._prepared = asyncio.Event()
        self._update_prepared()
        self._status_changed = asyncio.Event()
        age = max(0.0, clock.now() - times.seconds(task.status.timestamp))
        self._status_at = clock.monotonic() - age
        self._restart_count = conditions.local_restarts(task.status)
        self._restart_requested = False
        self._restart_is_attempt = False
        self._is_frozen = False
        self._prepared_as: api.Task | None = None  # the version whose files were written
        is_started = task.status.state in _STARTED
        # The previous agent may have died after it sent the stop signal.
        self.is_stopping_for_shutdown = is_started and tasks.is_unreachable(task)
        self.started_locally = is_started and task.desired_state == api.TaskState.READY
        """Whether the agent started or restarted the task without a manager."""
        self.uptime = 0.0
        """How long the last run lasted, in seconds; 0 if unknown."""

    @property
    def task(self) -> api.Task:
        """The task as last assigned. Its status field is stale; use `status` instead."""
        return self._task

    @property
    def status(self) -> api.TaskStatus:
        """The newest status."""
        return self._status

    @property
    def status_age(self) -> float:
        """The seconds since the status's timestamp, regardless of steps of the clock."""
        return self._clock.monotonic() - self._status_at

    @property
    def controller(self) -> Controller | None:
        """The current controller, or None if no call has needed one yet."""
        return self._controller

    @property
    def desired_state(self) -> task_steps.State:
        """The assigned desired state, adjusted for this node's own decisions."""
        if self._unassigned or self.is_stopping_for_shutdown:
            return api.TaskState.SHUTDOWN
        if self.started_locally:
            return max(self._task.desired_state, api.TaskState.RUNNING)
        return self._task.desired_state

    @property
    def should_run(self) -> bool:
        return api.TaskState.READY < self.desired_state < api.TaskState.SHUTDOWN

    @property
    def has_exited(self) -> bool:
        return task_steps.is_terminal(self._status.state)

    @property
    def is_starting(self) -> bool:
        is_early = self._restart_requested or self._status.state < api.TaskState.RUNNING
        return is_early and self.should_run

    def snapshot(self) -> api.Task:
        """Return a copy of the task with its newest status."""
        task = api.Task()
        task.CopyFrom(self._task)
        task.status.CopyFrom(self._status)
        return task

    def start_locally(self) -> None:
        """Run the task even if its desired state is still READY."""
        self.started_locally = True
        self._changed.set()

    def restart(self, *, is_attempt: bool) -> None:
        """Run an exited task again; an attempt adds to the reported restart count."""
        self._restart_requested, self._restart_is_attempt = True, is_attempt
        self.start_locally()

    def start_over(self, task: api.Task) -> None:
        """Run an exited task again with this assignment, and forget its earlier restarts."""
        self._task, self._restart_count = task, 0
        self.restart(is_attempt=False)

    def freeze(self) -> None:
        """Prevent the task from starting. If it has already started, it keeps running."""
        self._is_frozen = True
        self._replan()

    async def stop_for_shutdown(self) -> None:
        """Stop a frozen task and record that the node stopped it, whatever its exit status."""
        is_restarting = self.started_locally and not self.has_exited
        if self._status.state not in _STARTED and not is_restarting:
            return
        if self.should_run:
            self.is_stopping_for_shutdown = True
            self._set_status(self._status.state, self._status.message)
            self._replan()
        while not self.has_exited:
            self._status_changed.clear()
            await self._status_changed.wait()

    def update(self, task: api.Task) -> None:
        """Apply a newer version of the task, unless its desired state would move backwards."""
        if task.desired_state < self._task.desired_state:
            log.warning("ignored an assignment with an earlier desired state", extra=self._fields())
            return
        if equality.is_same(task, self._task):
            return
        self._task = task
        self._controller_is_stale = True
        self._changed.set()
        if self._step is not None and (
            self._step.call is Call.WAIT or self._next_step() != self._step
        ):
            self._interrupt()

    async def signal(self, signum: int) -> None:
        """Send a signal to the task's main process, or raise ExecutorError."""
        if self._status.state not in _STARTED or not isinstance(self._controller, Reloadable):
            raise GoneError("the task is not running")
        await self._controller.signal(signum)
        log.info("task signalled", extra=self._fields(signal=signum))

    async def reload(self) -> None:
        """Run the task's reload command, or raise ExecutorError."""
        if self._status.state not in _STARTED or self._controller is None:
            raise GoneError("the task is not running")
        await run_command(self._task, self._controller)
        log.info("task reloaded", extra=self._fields())

    def retry(self) -> None:
        """Retry a failed step immediately, because one of its dependencies has changed."""
        if self._in_backoff:
            self._interrupt()

    def unassign(self) -> None:
        """Shut down and remove the task in the background, after which `run` returns."""
        self._unassigned = True
        self._prepared.set()
        self._changed.set()
        self._interrupt()

    async def wait_prepared(self) -> None:
        """Wait until the task has been prepared, has failed or has been unassigned."""
        await self._prepared.wait()

    async def run(self) -> None:
        """Manage the task until it is removed. Cancellation leaves the task running."""
        try:
            while not self._unassigned:
                await self._advance()
            await self._run_interruptible(self._remove())
        finally:
            self._failures.clear()
            await self._close_controller()

    def _next_step(self) -> Step | None:
        state, desired = self._status.state, self.desired_state
        if self._is_frozen and state not in _STARTED and desired < api.TaskState.SHUTDOWN:
            return None
        if self._restart_requested and self.should_run:
            return task_steps.RESTART
        return task_steps.next_step(state, desired)

    def _replan(self) -> None:
        self._changed.set()
        if self._step is not None and self._next_step() != self._step:
            self._interrupt()

    async def _advance(self) -> None:
        """Take the next step, or wait until there is one."""
        self._changed.clear()
        step = self._next_step()
        if step is None:
            await self._changed.wait()
        elif step.call is Call.NOTHING:
            self._set_status(step.state, step.message)
        else:
            self._step = step
            is_restart = step.call is Call.RESET
            await self._run_interruptible(self._reset(step) if is_restart else self._run_step(step))
            self._step = None

    def _interrupt(self) -> None:
        if self._operation is not None:
            self._interrupted = True
            self._operation.cancel()

    def _raise_if_interrupted(self) -> None:
        """Raise CancelledError if interrupted, even if the engine raised a different error."""
        if self._interrupted:
            raise asyncio.CancelledError

    async def _run_interruptible(self, operation: "asyncio._CoroutineLike[None]") -> None:
        """Run an operation until it finishes, is interrupted, or the caller is cancelled."""
        self._interrupted = False
        self._operation = asyncio.get_running_loop().create_task(operation)
        try:
            await asyncio.wait([self._operation])
        except asyncio.CancelledError:
            self._interrupt()
            await asyncio.gather(self._operation, return_exceptions=True)
            raise
        finally:
            finished, self._operation = self._operation, None
        if not finished.cancelled():
            finished.result()
            self._failures.clear()

    async def _run_step(self, step: Step) -> None:
        """Run a step, retrying temporary errors, and record the resulting state."""
        began = self._clock.monotonic()
        self._backoff.reset()
        while True:
            try:
                await self._call(step.call)
            except TemporaryError as error:
                self._raise_if_interrupted()
                await self._back_off(error)
            except asyncio.CancelledError as error:
                self._raise_if_interrupted()
                await self._back_off(error)  # The cancellation came from inside the executor.
            except Exception as error:  # noqa: BLE001 - fail the task, not the agent
                self._raise_if_interrupted()
                if is_shortage(error) or (step.call is Call.WAIT and isinstance(error, OSError)):
                    await self._back_off(error)  # The host's fault must not end a task.
                    continue
                if isinstance(error, RestartRequestedError) and self.should_run:
                    log.info("task restarted by an operator", extra=self._fields())
                    self.restart(is_attempt=False)
                else:
                    await self._fail(error)
                return
            else:
                container, ports = await self._container_status(), await self._port_status()
                if step.call is Call.START and container is not None:
                    await self._wait_listening(container, ports)
                is_stop = step.call is Call.SHUTDOWN
                err = await self._stop_error(container, began) if is_stop else ""
                self._set_status(step.state, self._message(step), container, ports, err=err)
                return

    async def _stop_error(self, container: api.ContainerStatus | None, began: float) -> str:
        """Return the status error of a shutdown that was not graceful, or ""."""
        problem, grace = "", defaults.stop_grace(self._task.spec)
        if container is not None and isinstance(self._controller, RunsCommands):
            with contextlib.suppress(TemporaryError):
                problem = await self._controller.stop_problem()
        was_killed = container is not None and container.exit_code == _KILLED_EXIT_CODE
        if not problem and was_killed and 0 < grace <= self._clock.monotonic() - began:
            problem = killed_message(grace)
        if problem:
            log.warning("task did not stop gracefully", extra=self._fields(reason=problem))
        return problem and TaskCondition.UNCLEAN_STOP.text(problem)

    def _message(self, step: Step) -> str:
        """Return a step's status message. A task that restarts locally needs no reload."""
        prepared = self._prepared_as
        if step.call is Call.START and prepared and TaskLabel.RELOAD.read(prepared):
            return reloads.acknowledgement(prepared)
        return step.message

    async def _wait_listening(
        self, container: api.ContainerStatus, ports: api.PortStatus | None
    ) -> None:
        if self._task.endpoint.ports:
            started = self.snapshot()
            started.status.CopyFrom(api.TaskStatus(container=container, port_status=ports))
            await self._router.wait_listening(started)

    async def _reset(self, step: Step) -> None:
        """Discard the previous run, retrying until the engine responds."""
        self._backoff.reset()
        while True:
            try:
                await self._call_controller(step.call)
                break
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  any engine error
                self._raise_if_interrupted()
                await self._wait_to_retry(f"cannot reset it for a restart: {error}")
        await self._close_controller()
        self._controller = None  # the next one is created with the task's secrets
        self._restart_requested = False
        self._restart_count += self._restart_is_attempt
        self._statuses.discard(self._task.id)
        self._status = api.TaskStatus()
        self._set_status(step.state, step.message)

    async def _call(self, call: Call) -> None:
        if call is Call.START and self._before_start is not None:
            await self._before_start(self._task)
        if call is Call.START:
            await self._router.prepare(self._task)
        if self.is_stopping_for_shutdown:
            await self._statuses.wait_saved()
        if call in _STARTUP_CALLS:
            # Save first, so that after a crash the database shows that the task may have started.
            await self._statuses.wait_saved()
            async with self._starts.begin():
                await self._call_controller(call)
        else:
            await self._call_controller(call)

    async def _call_controller(self, call: Call) -> None:
        controller = await self._current_controller(call)
        match call:
            case Call.NOTHING:
                pass
            case Call.RESET:
                await controller.reset()
            case Call.PREPARE:
                await controller.prepare()
            case Call.START:
                try:
                    await controller.start()
                except AlreadyStartedError:
                    log.debug(
                        "task was already started: waiting for it to exit", extra=self._fields()
                    )
            case Call.WAIT:
                await self._wait(controller)
            case Call.SHUTDOWN:
                if self._status.state == api.TaskState.RUNNING:
                    await self._router.drain(self.snapshot())
                try:
                    await controller.shutdown()
                except GoneError:
                    log.debug("nothing to shut down", extra=self._fields())

    async def _wait(self, controller: Controller) -> None:
        """Wait for the task to exit. Meanwhile, reload it and watch its memory and ports."""
        threshold = options.of_task(self._task).restart_memory
        if not (threshold or self._task.endpoint.ports) and not reloads.is_pending(
            self._task, self._status
        ):
            await controller.wait()
            return
        upkeep = asyncio.create_task(self._maintain(threshold))
        try:
            await controller.wait()
        finally:
            upkeep.cancel()
            (result,) = await asyncio.gather(upkeep, return_exceptions=True)
            if isinstance(result, Exception):
                log.error("cannot reload or measure a task", extra=self._fields(), exc_info=result)

    async def _maintain(self, threshold: int | None) -> None:
        task = self._task
        if reloads.is_pending(task, self._status):
            error = await reload_task(task, lambda: self._resolve(task, Call.PREPARE), self._clock)
            self._annotate(reloads.acknowledgement(task), error)
        async with asyncio.TaskGroup() as group:
            if task.endpoint.ports:
                group.create_task(self._router.watch_ports(self.snapshot(), self._report_ports))
            if threshold and not tasks.belongs_to_job(task):
                await memory_watch.watch(
                    threshold,
                    lambda: memory_watch.resident_bytes(task, self._status),
                    self._report_memory,
                    self._clock,
                )

    def _report_ports(self, error: str) -> None:
        if not self._status.err or TaskCondition.LOOPBACK_ONLY.holds(self._status):
            self._annotate(self._status.message, error)

    def _report_memory(self, request: str) -> None:
        if request or TaskCondition.MEMORY_EXCEEDED.holds(self._status):
            self._annotate(self._status.message, request)

    def _annotate(self, message: str, err: str) -> None:
        """Change the status of a running task, but not the time since which it has been running."""
        self._set_status(self._status.state, message, err=err, timestamp=self._status.timestamp)

    async def _current_controller(self, call: Call) -> Controller:
        """Return the controller, creating it or passing it the latest task as needed."""
        if self._controller is None:
            self._controller = self._resolve(self._task, call)
            self._prepared_as = self._task if call is Call.PREPARE else None
        elif self._controller_is_stale:
            try:
                await self._controller.update(self._task)
            except ExecutorError as error:
                log.warning("engine rejected a task update", extra=self._fields(reason=error))
        self._controller_is_stale = False
        return self._controller

    async def _back_off(self, error: BaseException) -> None:
        """Report a temporary error and wait before the next attempt."""
        reason = str(error) or "the engine cancelled the operation"
        self._set_status(self._status.state, self._status.message, err=reason)
        self._in_backoff = True
        try:
            if isinstance(error, NotReadyError):
                log.debug("task is waiting", extra=self._fields(reason=reason))
                is_running = isinstance(error, InProgressError)
                await self._clock.sleep(0.0 if is_running else self._backoff.next())
            else:
                await self._wait_to_retry(reason)
        finally:
            self._in_backoff = False

    async def _wait_to_retry(self, reason: str) -> None:
        # Everyone who can list nodes sees their problems, so omit the task's output.
        cause = masking.hide_credentials(conditions.split_output(reason)[0])
        self._failures.add(masking.hide_values(cause, self._task.spec.container.env))
        try:
            await self._clock.sleep(self._backoff.next())
        finally:
            self._failures.clear_unless_repeated()

    async def _fail(self, error: Exception) -> None:
        message = mask_error(self._task, str(error) or type(error).__name__)
        if isinstance(error, ExecutorError):
            log.warning("task failed", extra=self._fields(reason=message))
        else:
            log.error("unexpected executor error", extra=self._fields(), exc_info=error)
        state = task_steps.after_failure(self._status.state)
        container = await self._container_status()
        if isinstance(error, ExitError):
            container = container or api.ContainerStatus()
            container.exit_code = error.code
        ports = await self._port_status()
        self._set_status(state, self._status.message, container, ports, err=message)

    async def _container_status(self) -> api.ContainerStatus | None:
        """Return a copy of the container status, or None if it is unavailable."""
        if self._controller is None or self._status.state < api.TaskState.STARTING:
            return None
        try:
            async with time_limit(_ENGINE_TIMEOUT):
                reported = await self._controller.container_status()
        except Exception as error:  # noqa: BLE001 - this information is optional
            log.debug("no container status", extra=self._fields(reason=error))
            return None
        status = api.ContainerStatus()
        status.CopyFrom(reported)
        return status

    async def _port_status(self) -> api.PortStatus | None:
        """Return the task's published ports, or None if it has none or they are unknown."""
        has_started = self._status.state >= api.TaskState.STARTING
        if not (has_started and self._task.endpoint.ports):
            return None
        if not isinstance(self._controller, PublishesPorts):
            return None
        try:
            async with time_limit(_ENGINE_TIMEOUT):
                return await self._controller.port_status()
        except Exception as error:  # noqa: BLE001 - this information is optional
            log.debug("no port status", extra=self._fields(reason=error))
            return None

    def _set_status(
        self,
        state: task_steps.State,
        message: str,
        container: api.ContainerStatus | None = None,
        ports: api.PortStatus | None = None,
        *,
        err: str = "",
        timestamp: Timestamp | None = None,
    ) -> None:
        """Update the status and queue it to be saved and reported. All transitions use this."""
        assert state >= self._status.state, "states only move forward"
        status = api.TaskStatus()
        status.CopyFrom(self._status)
        status.state, status.message, status.err = state, message, err
        if container is not None:
            status.container.CopyFrom(container)
        if ports is not None:
            status.port_status.CopyFrom(ports)
        if self.is_stopping_for_shutdown and task_steps.is_terminal(state):
            self.is_stopping_for_shutdown = False
            tasks.mark_stopped_by_shutdown(status, self._task.id)
        elif self.is_stopping_for_shutdown:
            TaskCondition.STOPPING.write(status)
        elif task_steps.is_terminal(state):
            self._explain_exit(self._task.id, status)
        if self._restart_count:
            conditions.set_local_restarts(status, self._restart_count)
        if status == self._status:
            return
        if task_steps.is_terminal(state):
            self.uptime = self.status_age if self._status.state in _STARTED else 0.0
        self._status_at = self._status_at if timestamp else self._clock.monotonic()
        status.timestamp.CopyFrom(timestamp or times.timestamp(self._clock.now()))
        log.debug("task state", extra=self._fields(now=tasks.state_name(state)))
        self._status = status
        self._update_prepared()
        if not self._unassigned:
            self._statuses.record(self._task.id, status)
        self._status_changed.set()
        self._on_status(self)

    def _update_prepared(self) -> None:
        if self._status.state > api.TaskState.PREPARING:
            self._prepared.set()

    async def _remove(self) -> None:
        """Shut down the task if necessary and remove it, retrying until that succeeds."""
        self._backoff.reset()
        while True:
            try:
                controller = await self._current_controller(Call.SHUTDOWN)
                if not task_steps.is_terminal(self._status.state):
                    await self._call_controller(Call.SHUTDOWN)
                    self._set_status(api.TaskState.SHUTDOWN, "shutdown")
                if self._before_remove is not None:
                    await self._before_remove(self._task, controller)
                await controller.remove()
            except (RejectedError, GoneError):
                return
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - retry any error
                self._raise_if_interrupted()
                await self._wait_to_retry(f"cannot remove it: {error}")
            else:
                return

    async def _close_controller(self) -> None:
        if self._controller is None:
            return
        try:
            async with time_limit(_ENGINE_TIMEOUT):
                await self._controller.close()
        except Exception as error:  # noqa: BLE001 - cleanup is best effort
            log.warning("failed to close a task controller", extra=self._fields(reason=error))

    def _fields(self, **pairs: object) -> dict[str, dict[str, object]]:
        name = tasks.name(self._task)
        state = tasks.state_name(self._status.state)
        return fields(task=name, state=state, **pairs)
