"""The loop that starts the runs of scheduled jobs, and records the results of all runs."""

import math
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import services, tasks
from swarmd.common.logs import fields, get_logger
from swarmd.rules.jobs import due_times, runs
from swarmd.store import Created, Deleted, Event, Select, Updated, WriteTx
from workers.manager.common.guard import SkippedError
from workers.manager.common.loop import Deadlines, TimedLoop
from workers.manager.orchestrators import event_filters, failure_hook
from workers.manager.orchestrators.run_plan import RunPlan

log = get_logger(__name__)


class RunLoop(TimedLoop):
    """A loop that checks a job when it changes, a task exits or a deadline arrives.

    Each job has a deadline, which is infinite if only an event can change the job.
    """

    _led_since = math.inf

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=event_filters.service_filter(services.is_job)),
            Select(api.Task, where=self._may_end_run),
        )

    async def resync(self) -> None:
        self.deadlines = Deadlines()
        for service in filter(services.is_job, self.store.view().services.find()):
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
        if service is None:
            return False
        schedule = due_times.read_schedule(service)
        if schedule is None and runs.has_schedule(service):
            log.warning("job has an invalid schedule", extra=fields(service=service.id))
        plan = RunPlan(tx, service, schedule, now, self._led_since)
        if plan.step() is not None:
            return True
        wake_at = plan.wake_at()
        self.deadlines.set(service_id, wake_at if wake_at is not None else math.inf)
        return False

    def _may_end_run(self, event: Any) -> bool:
        """Return whether a task of a job exited, was shut down, was deleted or awaits a retry."""
        task: api.Task = event.object
        is_over = tasks.is_terminal(task) or task.desired_state != api.TaskState.COMPLETE
        return task.service_id in self.deadlines and (is_over or isinstance(event, Deleted))


def advance(
    tx: WriteTx, service_id: str, now: float, led_since: float, rng: Random
) -> api.Service | None:
    """Start or end a run, and start the failure hook in the same transaction if needed."""
    if (service := tx.services.get(service_id)) is None:
        return None
    schedule = due_times.read_schedule(service)
    if (changed := RunPlan(tx, service, schedule, now, led_since).step()) is None:
        return None
    run = runs.last(changed)
    has_failed = runs.active(service) and run and run.outcome in runs.FAILURES
    if has_failed and schedule and schedule.on_failure:
        failure_hook.start(tx, changed, schedule.on_failure, now, rng)
    return tx.services.update(changed)
