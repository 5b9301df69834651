"""Watch a task that has started: its health, memory, ports, temporary files and reloads.

Nothing here stops a task. A finding becomes a stop reason or a part of the status.
"""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack, aclosing, nullcontext, suppress
from functools import partial
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.api.conditions import StopReason, TaskCondition
from swarmd.common.clock import Clock
from swarmd.common.concurrency import background, first_of
from swarmd.common.logs import get_logger
from swarmd.rules.lifecycle import health_checks, reloads
from swarmd.rules.lifecycle.health_checks import Request
from swarmd.rules.networking.private_networks import shares_host_network
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import HealthAction
from workers.agent.executors import Controller, Monitored, RunsBuild, RunsChecks, health
from workers.agent.executors.errors import AlreadyStartedError, ExitError
from workers.agent.executors.health import Health, HealthState, Updates
from workers.agent.networks.router import TrafficRouter
from workers.agent.tasks import memory_watch, temporary_watch
from workers.agent.tasks.controller_handle import Resolve
from workers.agent.tasks.handover import FindPeers, Handover
from workers.agent.tasks.probes import Prober
from workers.agent.tasks.reloads import reload_task
from workers.agent.tasks.task_record import TaskRecord
from workers.agent.tasks.task_steps import Call

log = get_logger(__name__)

_PORT_ERRORS: Final = (
    TaskCondition.LOOPBACK_ONLY,
    TaskCondition.PORT_CONFLICT,
    TaskCondition.NOT_LISTENING,
    TaskCondition.AWAITS_LISTENER,
)


class TaskWatch:
    """The monitoring of one task."""

    def __init__(
        self,
        record: TaskRecord,
        resolve: Resolve,
        router: TrafficRouter,
        prober: Prober,
        clock: Clock,
        *,
        rng: Random,
        find_peers: FindPeers,
    ) -> None:
        self._rng = rng
        self._find_peers = find_peers
        self._record = record
        self._resolve = resolve
        self._router = router
        self._prober = prober
        self._clock = clock

    async def start(self, controller: Controller) -> None:
        """Start the task, and watch it until it is healthy, is unhealthy or has exited."""
        task = self._record.task
        await self._report_build(controller)
        handover = self._handover()
        if error := await handover.inspect_peers():
            self._record.stop(StopReason.UNHEALTHY, error)
            return
        is_slow = _may_have_check(task) or options.of_task(task).notify or handover.must_wait
        async with background(self._follow_engine(controller)) if is_slow else nullcontext():
            try:
                with suppress(AlreadyStartedError):
                    await controller.start()
                await self._wait_first_verdict(controller, handover)
            except ExitError as exited:
                if not handover.hint:
                    raise
                raise ExitError(exited.code, f"{exited}; {handover.hint}") from exited

    async def wait(self, controller: Controller) -> None:
        """Watch a running task until it exits. Only the watchers that it needs are started."""
        task = self._record.task
        needs_upkeep = (
            _may_use_ports(task)
            or options.of_task(task).restart_memory
            or temporary_watch.has_directory(task)
        )
        async with AsyncExitStack() as watchers:
            await watchers.enter_async_context(background(self._follow_engine(controller)))
            if not (tasks.is_host_process(task) or self._record.status.HasField("build")):
                # An earlier agent may have exited before it reported the build.
                await watchers.enter_async_context(background(self._report_build(controller)))
            if _may_have_check(task):
                await watchers.enter_async_context(background(self._follow_health(controller)))
            if needs_upkeep or reloads.is_pending(task, self._record.status):
                await watchers.enter_async_context(background(self._maintain()))
            await controller.wait()

    async def _follow_engine(self, controller: Controller) -> None:
        if isinstance(controller, Monitored) and (stop := await controller.wait_stop_reason()):
            self._record.stop(*stop)

    def _handover(self) -> Handover:
        return Handover(self._record.task, self._find_peers, self._prober, self._clock, self._rng)

    async def _wait_reachable(self, controller: Monitored, handover: Handover) -> None:
        if error := await handover.wait_reachable(controller.processes):
            self._record.stop(StopReason.UNHEALTHY, error)

    async def _wait_first_verdict(self, controller: Controller, handover: Handover) -> None:
        async def wait(updates: Updates) -> None:
            async for current in updates:
                if current.state is HealthState.UNHEALTHY:
                    self._record.stop(StopReason.UNHEALTHY, current.error)
                if current.state is not HealthState.STARTING:
                    return

        if handover.must_wait and isinstance(controller, Monitored):
            await first_of(controller.wait(), self._wait_reachable(controller, handover))
            if self._record.state.stop_reason:
                return
        if updates := await self._health(controller, HealthState.STARTING, handover):
            async with aclosing(updates):
                await first_of(controller.wait(), wait(updates))

    async def _health(
        self, controller: Controller, state: HealthState, handover: Handover
    ) -> Updates | None:
        """Return the results of the task's health check, or None if it has none."""
        task = self._record.task
        if not isinstance(controller, Monitored):
            return None
        config = task.spec.container.healthcheck
        check = health.schedule(config)
        probe: health.Probe | None = None
        if (request := health_checks.request_of(task)) is not None:
            probe = partial(self._check, controller, request, check.timeout, handover)
        elif state is HealthState.STARTING and handover.may_share:
            command = controller.health_probe() if isinstance(controller, RunsChecks) else None
            check = health.schedule(config, tuple(config.test))
            probe = command and partial(handover.run_command, command, controller.processes)
        if probe is None:
            return await controller.watch_health(Health(state))
        started_at = (await controller.processes()).started_at
        retrying = partial(health.probe_until_result, probe, task, self._clock)
        return health.monitor(
            Health(state), handover.schedule(check), retrying, self._clock, started_at
        )

    async def _check(
        self, controller: Monitored, request: Request, seconds: float, handover: Handover
    ) -> health.Result:
        task, trusts_unknown = await controller.processes(), handover.trusts_unknown
        if request.socket:
            result = await self._prober.check_socket(task, request, seconds, trusts_unknown)
        else:
            result = await self._prober.check(task, request, seconds)
        status = self._record.status
        if result.is_advice and status.state == api.TaskState.STARTING and not status.err:
            self._record.annotate(status.message, f"health check: {result.output}")
        return result

    async def _follow_health(self, controller: Controller) -> None:
        record = self._record
        was_unhealthy = conditions.is_unhealthy(record.status)
        initial = HealthState.UNHEALTHY if was_unhealthy else HealthState.HEALTHY
        if updates := await self._health(controller, initial, self._handover()):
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
        error = record.mask(current.error) if is_unhealthy else ""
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
                if TaskCondition.PORT_PENDING.holds(record.status):
                    group.create_task(self._report_forwarding())
                if _may_use_ports(task):
                    group.create_task(self._watch_ports())
                if temporary_watch.has_directory(task):
                    report = partial(self._report_finding, (TaskCondition.TEMPORARY_FULL,))
                    group.create_task(temporary_watch.watch(record.snapshot(), report, self._clock))
                if threshold and not tasks.belongs_to_job(task):
                    measure = partial(memory_watch.resident_bytes, task, record.status)
                    await memory_watch.watch(threshold, measure, self._report_memory, self._clock)
        except Exception:  # The task itself is unaffected.
            log.exception("cannot reload or measure a task", extra=record.fields())

    async def _watch_ports(self) -> None:
        record, report = self._record, partial(self._report_finding, _PORT_ERRORS)
        if error := await self._router.watch_ports(record.snapshot(), report, record.observe):
            record.stop(StopReason.UNHEALTHY, error)

    async def _report_build(self, controller: Controller) -> None:
        if isinstance(controller, RunsBuild) and (build := await controller.build()):
            self._record.observe(api.TaskStatus(build=build))

    async def _reload(self, task: api.Task) -> None:
        create_controller = partial(self._resolve, task, Call.PREPARE)
        error = await reload_task(task, create_controller, self._clock, self._record.mask)
        status = self._record.status
        is_unhealthy = conditions.is_unhealthy(status)
        if is_unhealthy and not TaskCondition.RELOAD_FAILED.holds(status):
            error = error or status.err
        self._annotate(reloads.acknowledgement(task), error, is_unhealthy=is_unhealthy)

    def _annotate(self, message: str, error: str, *, is_unhealthy: bool) -> None:
        status = api.TaskStatus(message=message)
        conditions.set_unhealthy(status, is_unhealthy)
        self._record.annotate(status.message, error)

    async def _report_forwarding(self) -> None:
        await self._router.wait_forwarding(self._record.task)
        status = self._record.status
        self._annotate("started", status.err, is_unhealthy=conditions.is_unhealthy(status))

    def _report_finding(self, own: Sequence[TaskCondition], error: str) -> None:
        """Set or clear the status error, unless it has another source than the `own` conditions."""
        status = self._record.status
        if error != status.err and (not status.err or any(item.holds(status) for item in own)):
            self._record.annotate(status.message, error)

    def _report_memory(self, request: str) -> None:
        status = self._record.status
        if request or TaskCondition.MEMORY_EXCEEDED.holds(status):
            self._record.annotate(status.message, request)


def _may_have_check(task: api.Task) -> bool:
    return health_checks.has_check(task) or not tasks.is_host_process(task)


def _may_use_ports(task: api.Task) -> bool:
    return bool(task.endpoint.ports) or (
        shares_host_network(task) and not tasks.belongs_to_job(task)
    )
