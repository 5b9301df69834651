"""Drive one task to its desired state by taking the steps that `task_steps` chooses.

Nothing here depends on a session, so a restarted agent supervises its tasks without a manager.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common import masking
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import Changes, background, first_of, wait_event
from swarmd.common.logs import get_logger
from swarmd.rules import equality
from swarmd.rules.lifecycle import reloads
from swarmd.rules.replicas import overlap
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.system.processes.shortages import is_shortage
from workers.agent.executors import Controller, Monitored, Reloadable, errors
from workers.agent.executors.health import Processes
from workers.agent.networks.router import TrafficRouter
from workers.agent.tasks import task_steps
from workers.agent.tasks.controller_handle import ControllerHandle, Resolve
from workers.agent.tasks.handover import FindPeers
from workers.agent.tasks.probes import Prober
from workers.agent.tasks.reloads import run_command
from workers.agent.tasks.start_limit import StartLimit
from workers.agent.tasks.statuses import Statuses
from workers.agent.tasks.task_record import HOST, MissedEnd, SecretValues, TaskRecord
from workers.agent.tasks.task_steps import Call, Lifecycle, Step
from workers.agent.tasks.task_watch import TaskWatch
from workers.common.reconcile import Failures

log = get_logger(__name__)

_MIN_RETRY_SECONDS: Final = 1.0
_MAX_RETRY_SECONDS: Final = 30.0
_CLEANUPS: Final = {Call.RESET: "reset it for a restart", Call.REMOVE: "remove it"}


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContext:
    """Everything that a task needs from its node. `TaskSet` provides one for all its tasks."""

    clock: Clock
    rng: Random
    statuses: Statuses
    starts: StartLimit
    router: TrafficRouter
    prober: Prober

    # Queries
    resolve: Resolve
    find_peers: FindPeers
    secret_values: SecretValues
    has_lease_lapsed: Callable[[str], bool]
    has_stack_stopped: Callable[[api.Task], bool]

    # Hooks, in the order of a task's life
    before_prepare: Callable[["TaskManager"], None]
    """Raises NotReadyError to hold the task back."""
    before_start: Callable[["TaskManager"], Awaitable[None]]
    """Returns when the task may start."""
    on_status: Callable[["TaskManager"], None]
    before_remove: Callable[[api.Task, Controller], Awaitable[None]]


class TaskManager:
    """The owner of one task. `run` returns once the task is removed from this host."""

    def __init__(self, task: api.Task, context: TaskContext, missed_end: MissedEnd | None) -> None:
        self._context = context
        self._record = TaskRecord(task, self._publish, context.clock, context.secret_values)
        self._record.missed_end = missed_end
        self._engine = ControllerHandle(self._record, context.resolve)
        self._watch = TaskWatch(
            self._record,
            context.resolve,
            context.router,
            context.prober,
            context.clock,
            rng=context.rng,
            find_peers=context.find_peers,
        )
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, context.rng)
        self._failures = Failures(
            f"manage task {tasks.name(task)}", context.clock, ProblemKind.TASKS
        )
        self._retries = Changes()

    @property
    def task(self) -> api.Task:
        """The task as last assigned. Its status field is stale; use `status` instead."""
        return self._record.task

    @property
    def status(self) -> api.TaskStatus:
        return self._record.status

    @property
    def state(self) -> Lifecycle:
        return self._record.state

    @property
    def status_age(self) -> float:
        """The seconds since the status's timestamp, regardless of steps of the clock."""
        return self._record.status_age

    @property
    def uptime(self) -> float:
        """How long the last run lasted, in seconds; 0 if unknown."""
        return self._record.uptime

    @property
    def controller(self) -> Controller | None:
        """The current controller, or None if no call has needed one yet."""
        return self._engine.current

    @property
    def should_run(self) -> bool:
        return self.state.should_run

    @property
    def has_exited(self) -> bool:
        return self.state.has_exited

    @property
    def is_starting(self) -> bool:
        is_early = self.state.is_restart_due or self.status.state < api.TaskState.RUNNING
        return is_early and self.should_run

    @property
    def revision(self) -> tuple[api.Task, api.TaskStatus, Lifecycle]:
        """What is known about the task. A change replaces these objects, so comparing is cheap."""
        return self._record.task, self._record.status, self._record.state

    def snapshot(self) -> api.Task:
        """Return a copy of the task with its newest status."""
        return self._record.snapshot()

    def update(self, task: api.Task) -> None:
        """Apply a newer version of the task, unless its desired state would move backwards."""
        if task.desired_state < self.task.desired_state:
            extra = self._record.fields()
            log.warning("ignored an assignment with an earlier desired state", extra=extra)
        elif not equality.is_same(task, self.task):
            self._record.task = task
            self._record.change(self.state.assign(task.desired_state))

    def unassign(self) -> None:
        """Shut down and remove the task in the background, after which `run` returns."""
        self._record.change(self.state.unassign())

    def start_locally(self) -> None:
        """Run the task even if its desired state is still READY."""
        self._record.change(replace(self.state, started_locally=True))

    def restart(self, *, is_attempt: bool) -> None:
        """Run an exited task again; an attempt adds to the reported restart count."""
        self._record.change(self.state.restart(is_attempt=is_attempt))

    def start_over(self, task: api.Task) -> None:
        """Run an exited task again with this assignment, and forget its earlier restarts."""
        self._record.task = task
        state = replace(self.state, assigned=task.desired_state, restarts=0)
        self._record.change(state.restart(is_attempt=False))

    def freeze(self) -> None:
        """Prevent the task from starting. If it has already started, it keeps running."""
        self._record.change(replace(self.state, is_frozen=True))

    def interrupt(self) -> None:
        """Stop a started task and record that the node stopped it, whatever its exit status."""
        if (state := self.state.shut_down_node()) != self.state:
            self._record.change(state)

    async def stop_for_shutdown(self) -> None:
        """Interrupt a frozen task, and wait for its exit."""
        self.interrupt()
        await self._record.wait_until(lambda: not self.state.stop_reason)

    def expire_lease(self) -> None:
        """Record that the lease guard is stopping the task."""
        if self.status.state == api.TaskState.RUNNING:
            self._record.stop(StopReason.LEASE_EXPIRED)

    def report_delay(self, error: str) -> None:
        """Show in the status which path the task waits for, or that it no longer does."""
        is_shown = TaskCondition.HUNG_PATH.holds(self.status)
        if (error or is_shown) and not (self.has_exited or self.state.stop_reason):
            self._record.annotate(self.status.message, error)

    def retry(self) -> None:
        """Retry a failed step immediately, because one of its dependencies has changed."""
        self._backoff.reset()
        self._retries.notify()

    async def signal(self, signum: int) -> None:
        """Send a signal to the task's main process, or raise ExecutorError."""
        if not (self.state.is_started and isinstance(self.controller, Reloadable)):
            raise errors.GoneError("the task is not running")
        await self.controller.signal(signum)
        log.info("task signalled", extra=self._record.fields(signal=signum))

    async def reload(self) -> None:
        """Run the task's reload command, or raise ExecutorError."""
        if not (self.state.is_started and self.controller):
            raise errors.GoneError("the task is not running")
        await run_command(self.task, self.controller, self._record.mask)
        log.info("task reloaded", extra=self._record.fields())

    async def processes(self) -> Processes:
        """Locate the processes of a started task, or raise ExecutorError."""
        controller = await self._engine.get(Call.WAIT) if self.state.is_started else None
        if not isinstance(controller, Monitored):
            raise errors.GoneError("the task is not running")
        return await controller.processes()

    async def wait_prepared(self) -> None:
        """Wait until the task has been prepared, has failed or has been unassigned."""
        await self._record.wait_until(
            lambda: self.status.state > api.TaskState.PREPARING or self.state.is_unassigned
        )

    async def run(self) -> None:
        """Manage the task until it is removed. Cancellation leaves the task running."""
        self._record.change(self.state.assign(self.task.desired_state))
        try:
            while True:
                if (step := task_steps.next_step(self.state)) is None:
                    await self._record.next.wait()
                elif step.call is Call.NOTHING:
                    self._advance()
                else:
                    await first_of(self._run_step(step), self._wait_outdated(step, self.task))
                    self._failures.clear()
                    if step.call is Call.REMOVE:
                        return
        finally:
            self._failures.clear()
            await self._engine.close()

    def _advance(self) -> None:
        """Take the steps that need no call. Their statuses are then saved with a single sync."""
        while (step := task_steps.next_step(self.state)) and step.call is Call.NOTHING:
            self._record.advance(step.state, step.message)

    def _publish(self) -> None:
        if not self.state.is_unassigned:
            self._context.statuses.record(self.task, self.status)
        self._context.on_status(self)

    def _is_current(self, step: Step) -> bool:
        return task_steps.next_step(self.state) is step

    async def _wait_outdated(self, step: Step, task: api.Task) -> None:
        """Wait until another step is due, or a running task has a new version to apply."""
        await self._record.wait_until(
            lambda: not self._is_current(step) or (step.call is Call.WAIT and task is not self.task)
        )

    async def _run_step(self, step: Step) -> None:
        """Run a step, retrying temporary errors, and record its result unless it is outdated."""
        self._backoff.reset()
        while self._is_current(step):
            try:
                details = await self._call(step.call)
            except (Exception, asyncio.CancelledError) as error:  # Fail the task, not the agent.
                # An engine can raise a cancellation of its own, or turn ours into another error.
                if (current := asyncio.current_task()) and current.cancelling():
                    raise asyncio.CancelledError from error
                await self._handle_error(step, error)
            else:
                if step.call is not Call.REMOVE:
                    self._finish(step, step.state, self._message(step), details)
                return

    async def _call(self, call: Call) -> api.TaskStatus | None:
        """Carry out a step, and return the details of the resulting status."""
        if call is Call.START:
            return await self._start()
        if call is Call.SHUTDOWN:
            return await self._stop()
        if call is Call.PREPARE:
            self._context.before_prepare(self)
            await self._context.statuses.wait_saved()
            async with self._context.starts.begin(self.task.service_id, call):
                await (await self._engine.get(call)).prepare()
        elif call is Call.RESET:
            await (await self._engine.get(call)).reset()
            await self._engine.close()  # The next controller is created with the task's secrets.
        elif call is Call.REMOVE:
            with contextlib.suppress(errors.RejectedError, errors.GoneError):
                controller = await self._engine.get(call)
                await self._context.before_remove(self.task, controller)
                await controller.remove()
        elif call is Call.WAIT:
            await self._watch.wait(await self._engine.get(call))
        else:
            await (await self._engine.get(call)).wait()
        return await self._engine.details()

    async def _start(self) -> api.TaskStatus:
        runs_once, missed_end = TaskLabel.RUNS_ONCE.is_set(self.task), self._record.missed_end
        if runs_once and missed_end and missed_end.is_boot:  # Its engine may have lost the start.
            raise errors.GoneError(tasks.engine_lost_message(self.task.id, HOST))
        await self._context.before_start(self)
        await self._context.router.prepare(self.task)
        # Save first, so that after a crash the database shows that the task may have started.
        statuses = self._context.statuses
        await (statuses.wait_durable() if runs_once else statuses.wait_saved())
        async with self._context.starts.begin(self.task.service_id, Call.START):
            try:
                await self._watch.start(await self._engine.get(Call.START))
            except errors.MissingPayloadError:  # A boot has deleted what an earlier agent prepared.
                await self._engine.close()
                await (await self._engine.get(Call.PREPARE)).prepare()
                await self._watch.start(await self._engine.get(Call.START))
        details = await self._engine.details()
        if self.task.endpoint.ports and details.HasField("container"):
            started = self.snapshot()
            started.status.CopyFrom(details)
            if error := await self._context.router.wait_listening(started):
                self._record.stop(StopReason.UNHEALTHY, error)
        return details

    async def _stop(self) -> api.TaskStatus:
        """Save the reason, wait until the task has left traffic, and only then signal it."""
        await self._context.statuses.wait_saved()
        is_running = self.status.state == api.TaskState.RUNNING
        interrupted = await self._context.router.drain(self.snapshot()) if is_running else ""
        controller, began = await self._engine.get(Call.SHUTDOWN), self._context.clock.monotonic()
        with contextlib.suppress(errors.GoneError):
            if await self._may_overlap(controller):
                async with background(self._release_slot()):
                    await controller.shutdown()
            else:
                await controller.shutdown()
        return await self._engine.stop_details(self._context.clock.monotonic() - began, interrupted)

    async def _may_overlap(self, controller: Controller) -> bool:
        """Return whether the task's replacement can start during its grace period."""
        return (
            self.state.stop_reason in task_steps.VERDICTS
            and overlap.allows_early_replacement(self.task)
            and isinstance(controller, Monitored)
            and (await self._engine.details()).container.pid > 0
            and not await self._context.prober.has_exclusive_resource(await controller.processes())
        )

    async def _release_slot(self) -> None:
        """Report the failure of a hung task before its exit, so that a manager replaces it."""
        await self._context.clock.sleep(overlap.EXIT_SECONDS)
        if not self.state.is_unassigned:
            self._record.change(replace(self.state, is_replaceable=True))
            self._context.statuses.announce(self.task.id, self._record.expected_failure())

    def _message(self, step: Step) -> str:
        """Return a step's status message. A task that restarts locally needs no reload."""
        prepared = self._engine.prepared_as
        if step.call is Call.START and prepared and TaskLabel.RELOAD.read(prepared):
            return reloads.acknowledgement(prepared)
        if step.call is Call.START and self._context.router.forwards_to(self.task):
            return TaskCondition.PORT_PENDING.text()
        return step.message

    def _finish(
        self, step: Step, state: task_steps.State, message: str, details: api.TaskStatus | None
    ) -> None:
        if not self._is_current(step):
            return
        if step.call is Call.RESET:
            self._context.statuses.discard(self.task.id)
        elif task_steps.is_terminal(state) and self._context.has_stack_stopped(self.task):
            self._record.stop(StopReason.NODE_SHUTDOWN)
        elif task_steps.is_terminal(state) and self._context.has_lease_lapsed(self.task.id):
            self._record.stop(StopReason.LEASE_EXPIRED)
        self._record.advance(state, message, details)
        self._advance()

    async def _handle_error(self, step: Step, error: BaseException) -> None:
        is_waiting = step.call in (Call.WAIT, Call.WAIT_STOPPED)
        is_host_fault = is_shortage(error) or (is_waiting and isinstance(error, OSError))
        if action := _CLEANUPS.get(step.call):
            await self._wait_to_retry(f"cannot {action}: {error}")
        elif is_host_fault or isinstance(error, errors.TemporaryError | asyncio.CancelledError):
            await self._back_off(error)
        elif isinstance(error, errors.StoppedError) and self.state.stop(error.reason) != self.state:
            self._record.stop(error.reason)
        elif step.call is not Call.SHUTDOWN and self._context.has_stack_stopped(self.task):
            self._record.stop(StopReason.NODE_SHUTDOWN)
        else:
            await self._fail(step, error)

    async def _back_off(self, error: BaseException) -> None:
        """Report a temporary error and wait before the next attempt."""
        reason = str(error) or "the engine cancelled the operation"
        self._record.annotate(self.status.message, reason)
        if isinstance(error, errors.NotReadyError):
            log.debug("task is waiting", extra=self._record.fields(reason=reason))
            seconds = 0.0 if isinstance(error, errors.InProgressError) else self._backoff.next()
            await wait_event(self._retries.next, self._context.clock, seconds)
        else:
            await self._wait_to_retry(reason)

    async def _wait_to_retry(self, reason: str) -> None:
        # Everyone who can list nodes sees their problems, so omit the task's output.
        cause = masking.hide_credentials(conditions.split_output(reason)[0])
        self._failures.add(masking.hide_values(cause, self.task.spec.container.env))
        await wait_event(self._retries.next, self._context.clock, self._backoff.next())
        self._failures.clear_unless_repeated()

    async def _fail(self, step: Step, error: BaseException) -> None:
        details = await self._engine.details()
        details.err = self._record.mask(str(error) or type(error).__name__)
        if isinstance(error, errors.ExecutorError):
            log.warning("task failed", extra=self._record.fields(reason=details.err))
        else:
            log.error("unexpected executor error", extra=self._record.fields(), exc_info=error)
        if isinstance(error, errors.ExitError):
            details.container.exit_code = error.code
        state = task_steps.after_failure(self.status.state)
        self._finish(step, state, self.status.message, details)
