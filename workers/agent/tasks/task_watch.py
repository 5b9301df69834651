"""Watch a task that has started: its health, memory, ports and reloads.

Nothing here stops a task. A finding becomes a stop reason or a part of the status.
"""

import asyncio
from contextlib import AsyncExitStack, aclosing, nullcontext, suppress
from functools import partial

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.api.lifecycle import health_checks, reloads
from swarmd.api.settings import options
from swarmd.api.settings.option_types import HealthAction
from swarmd.clock import Clock
from swarmd.concurrency import background, first_of
from swarmd.logs import get_logger
from workers.agent.executors import Controller, Monitored, health
from workers.agent.executors.errors import AlreadyStartedError
from workers.agent.executors.health import Health, HealthState, Updates
from workers.agent.networks.router import TrafficRouter
from workers.agent.probes import Prober
from workers.agent.tasks import memory_watch
from workers.agent.tasks.controller_handle import Resolve
from workers.agent.tasks.reloads import mask_error, reload_task
from workers.agent.tasks.task_record import TaskRecord
from workers.agent.tasks.task_steps import Call

log = get_logger(__name__)


class TaskWatch:
    """The monitoring of one task."""

    def __init__(
        self,
        record: TaskRecord,
        resolve: Resolve,
        router: TrafficRouter,
        prober: Prober,
        clock: Clock,
    ) -> None:
        self._record = record
        self._resolve = resolve
        self._router = router
        self._prober = prober
        self._clock = clock

    async def start(self, controller: Controller) -> None:
        """Start the task, and watch it until it is healthy, is unhealthy or has exited."""
        task = self._record.task
        is_slow = _may_have_check(task) or options.of_task(task).notify
        async with background(self._follow_engine(controller)) if is_slow else nullcontext():
            with suppress(AlreadyStartedError):
                await controller.start()
            await self._wait_first_verdict(controller)

    async def wait(self, controller: Controller) -> None:
        """Watch a running task until it exits. Only the watchers that it needs are started."""
        task = self._record.task
        needs_upkeep = task.endpoint.ports or options.of_task(task).restart_memory
        async with AsyncExitStack() as watchers:
            await watchers.enter_async_context(background(self._follow_engine(controller)))
            if _may_have_check(task):
                await watchers.enter_async_context(background(self._follow_health(controller)))
            if needs_upkeep or reloads.is_pending(task, self._record.status):
                await watchers.enter_async_context(background(self._maintain()))
            await controller.wait()

    async def _follow_engine(self, controller: Controller) -> None:
        if isinstance(controller, Monitored) and (stop := await controller.wait_stop_reason()):
            self._record.stop(*stop)

    async def _wait_first_verdict(self, controller: Controller) -> None:
        async def wait(updates: Updates) -> None:
            async for current in updates:
                if current.state is HealthState.UNHEALTHY:
                    self._record.stop(StopReason.UNHEALTHY, current.error)
                if current.state is not HealthState.STARTING:
                    return

        if updates := await self._health(controller, HealthState.STARTING):
            async with aclosing(updates):
                await first_of(controller.wait(), wait(updates))

    async def _health(self, controller: Controller, state: HealthState) -> Updates | None:
        """Return the results of the task's health check, or None if it has none."""
        task = self._record.task
        if not isinstance(controller, Monitored):
            return None
        if (request := health_checks.request_of(task)) is None:
            return await controller.watch_health(Health(state))
        check = health.schedule(task.spec.container.healthcheck)

        async def probe() -> health.Result:
            return await self._prober.check(await controller.processes(), request, check.timeout)

        started_at = (await controller.processes()).started_at
        retrying = partial(health.probe_until_result, probe, task, self._clock)
        return health.monitor(Health(state), check, retrying, self._clock, started_at)

    async def _follow_health(self, controller: Controller) -> None:
        record = self._record
        was_unhealthy = conditions.is_unhealthy(record.status)
        initial = HealthState.UNHEALTHY if was_unhealthy else HealthState.HEALTHY
        if updates := await self._health(controller, initial):
            async with aclosing(updates):
                async for current in updates:
                    if options.of_task(record.task).health_action is HealthAction.WITHDRAW:
                        self._report_health(current)
                    elif current.state is HealthState.UNHEALTHY:
                        record.stop(StopReason.UNHEALTHY, current.error)

    def _report_health(self, current: Health) -> None:
        record, status = self._record, self._record.status
        is_unhealthy = current.state is HealthState.UNHEALTHY
        if current.state is HealthState.STARTING or is_unhealthy == conditions.is_unhealthy(status):
            return
        error = mask_error(record.task, current.error) if is_unhealthy else ""
        if is_unhealthy:
            log.warning("task is unhealthy", extra=record.fields(reason=error))
        else:
            log.info("task is healthy again", extra=record.fields())
        # The manager acts on these errors.
        kept = (TaskCondition.RELOAD_FAILED, TaskCondition.MEMORY_EXCEEDED)
        error = status.err if any(condition.holds(status) for condition in kept) else error
        self._annotate(status.message, error, is_unhealthy=is_unhealthy)

    async def _maintain(self) -> None:
        record, task = self._record, self._record.task
        threshold = options.of_task(task).restart_memory
        try:
            if reloads.is_pending(task, record.status):
                await self._reload(task)
            async with asyncio.TaskGroup() as group:
                if task.endpoint.ports:
                    ports = self._router.watch_ports(record.snapshot(), self._report_ports)
                    group.create_task(ports)
                if threshold and not tasks.belongs_to_job(task):
                    measure = partial(memory_watch.resident_bytes, task, record.status)
                    await memory_watch.watch(threshold, measure, self._report_memory, self._clock)
        except Exception:  # The task itself is unaffected.
            log.exception("cannot reload or measure a task", extra=record.fields())

    async def _reload(self, task: api.Task) -> None:
        error = await reload_task(task, partial(self._resolve, task, Call.PREPARE), self._clock)
        status = self._record.status
        is_unhealthy = conditions.is_unhealthy(status)
        if is_unhealthy and not TaskCondition.RELOAD_FAILED.holds(status):
            error = error or status.err
        self._annotate(reloads.acknowledgement(task), error, is_unhealthy=is_unhealthy)

    def _annotate(self, message: str, error: str, *, is_unhealthy: bool) -> None:
        status = api.TaskStatus(message=message)
        conditions.set_unhealthy(status, is_unhealthy)
        self._record.annotate(status.message, error)

    def _report_ports(self, error: str) -> None:
        status = self._record.status
        if not status.err or TaskCondition.LOOPBACK_ONLY.holds(status):
            self._record.annotate(status.message, error)

    def _report_memory(self, request: str) -> None:
        status = self._record.status
        if request or TaskCondition.MEMORY_EXCEEDED.holds(status):
            self._record.annotate(status.message, request)


def _may_have_check(task: api.Task) -> bool:
    return health_checks.has_check(task) or not tasks.is_host_process(task)
