"""The loop that starts the runs of scheduled jobs and records their results."""

import math
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import tasks
from swarmd.common.logs import fields, get_logger
from swarmd.errors import InvalidArgumentError
from swarmd.rules.jobs import runs, schedules
from swarmd.store import Created, Deleted, Event, ReadTx, Select, Updated, WriteTx, by
from workers.manager.common.guard import SkippedError
from workers.manager.common.loop import Deadlines, TimedLoop
from workers.manager.orchestrators import event_filters, failure_hook, job_plan, run_plan

log = get_logger(__name__)


class Schedules(TimedLoop):
    """A loop that checks a scheduled job when it changes, a task exits or a deadline arrives.

    Each job has a deadline, which is infinite if only an event can change the job.
    """

    _led_since = math.inf

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=_is_relevant),
            Select(api.Task, where=self._may_end_run),
        )

    async def resync(self) -> None:
        self.deadlines = Deadlines()
        for service in filter(runs.has_schedule, self.store.view().services.find()):
            self.deadlines.set(service.id, 0.0)

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Created | Updated | Deleted):
            obj = event.object
            self.deadlines.set(obj.id if isinstance(obj, api.Service) else obj.service_id, 0.0)

    async def reconcile(self) -> None:
        now = self.clock.now()
        self._led_since = min(self._led_since, now)  # the clock may have been set back
        change = partial(advance, led_since=self._led_since, rng=self.rng)
        needs_change = partial(self._needs_change, now=now)
        due = [key for key in self.take_due(now) if self.guard.test(needs_change, key)]
        for service_id in due:
            self.deadlines.set(service_id, 0.0)  # check again after the change
        results = await self.commit([partial(change, service_id=key, now=now) for key in due])
        for service_id, result in zip(due, results, strict=True):
            if isinstance(result, SkippedError):
                self.deadlines.set(service_id, math.inf)

    def _needs_change(self, service_id: str, now: float) -> bool:
        """Return whether the job needs a change now. If not, schedule its next check."""
        tx = self.store.view()
        service = tx.services.get(service_id)
        schedule = _read_schedule(service)
        if service is None or schedule is None:
            return False
        if _next_step(tx, service, schedule, now, self._led_since) is not None:
            return True
        wake_at = run_plan.wake_at(service, schedule, now, self._led_since)
        self.deadlines.set(service_id, wake_at if wake_at is not None else math.inf)
        return False

    def _may_end_run(self, event: Any) -> bool:
        """Return whether a task of a scheduled job exited, was shut down or was deleted.

        The task's own labels are not used, because it may predate the schedule.
        """
        task: api.Task = event.object
        is_over = tasks.is_terminal(task) or not tasks.is_wanted_job(task)
        return task.service_id in self.deadlines and (is_over or isinstance(event, Deleted))


def advance(
    tx: WriteTx, service_id: str, now: float, led_since: float, rng: Random
) -> api.Service | None:
    """Start or end a run, and start the failure hook in the same transaction if needed."""
    service = tx.services.get(service_id)
    schedule = _read_schedule(service)
    if service is None or schedule is None:
        return None
    changed = _next_step(tx, service, schedule, now, led_since)
    if changed is None:
        return None
    if schedule.on_failure and runs.is_running(service) and runs.has_failed(changed):
        failure_hook.start(tx, changed, schedule.on_failure, now, rng)
    return tx.services.update(changed)


def _next_step(
    tx: ReadTx, service: api.Service, schedule: schedules.Schedule, now: float, led_since: float
) -> api.Service | None:
    result = None
    if runs.is_running(service):
        all_tasks = tx.tasks.find(by.service(service.id))
        completed, job_tasks = job_plan.set_aside_completed(service, all_tasks)
        pending = job_plan.plan(tx, service, job_tasks, completed)
        result = job_plan.result(service, job_tasks, pending)
        if job_plan.is_stalled(service, job_tasks, tx.nodes):
            ended = run_plan.fail_if_next_is_due(service, schedule, job_plan.INTERRUPTED, now)
            if ended is not None:
                return ended
    return run_plan.step(service, schedule, result, now, led_since)


def _read_schedule(service: api.Service | None) -> schedules.Schedule | None:
    """Parse a job's schedule. Return None if it is invalid, as a stored one can be."""
    if service is None or not runs.has_schedule(service):
        return None
    try:
        return schedules.read(service.spec)
    except InvalidArgumentError as error:
        log.warning("job has an invalid schedule", extra=fields(service=service.id, reason=error))
        return None


def _is_relevant(event: Any) -> bool:
    return runs.has_schedule(event.object) and event_filters.is_service_change(event)
