"""Begins the runs of jobs that have a schedule, and notes how they ended."""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import runs, schedules, tasks
from swarmd.clock import Clock
from swarmd.errors import InvalidArgumentError
from swarmd.logs import fields, get_logger
from swarmd.store import Created, Deleted, Event, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.orchestrators import event_filters, failure_hook, job_plan, run_plan
from workers.manager.orchestrators.loop import TimedLoop

log = get_logger(__name__)


class Schedules(TimedLoop):
    """Looks at each job with a schedule when it changed, when a task of it ended, and in time."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self._wake_at: dict[str, float] = {}

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=_may_matter),
            Select(api.Task, where=self._may_end),
        )

    async def resync(self) -> None:
        mine = [one.id for one in self.store.view().services.find() if runs.has_schedule(one)]
        self._wake_at = dict.fromkeys(mine, 0.0)

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Created | Updated | Deleted):
            one = event.object
            self._wake_at[one.id if isinstance(one, api.Service) else one.service_id] = 0.0

    async def wait_due(self) -> None:
        await self.wait_until(min(self._wake_at.values(), default=None))

    async def reconcile(self) -> None:
        now = self.clock.now()
        change: Callable[..., Any] = partial(advance, random=self.rng)
        set_by = self.detect_clock_jump()
        due = [service_id for service_id, at in self._wake_at.items() if at <= now or set_by]
        if set_by > runs.CLOCK_JUMP_SECONDS:
            change = reset_schedule
        else:
            due = [service_id for service_id in due if self._lacks(service_id, now)]
        await self.commit([partial(change, service_id=service_id, now=now) for service_id in due])

    def _lacks(self, service_id: str, now: float) -> bool:
        """Whether something is to be done for it now; if not, notes when to look again."""
        tx = self.store.view()
        service = tx.services.get(service_id)
        schedule = _schedule_of(service)
        if service is None or schedule is None:
            del self._wake_at[service_id]
            return False
        if _next_step(tx, service, schedule, now) is not None:
            return True
        moment = run_plan.wake_at(service, schedule, now)
        self._wake_at[service_id] = moment if moment is not None else float("inf")
        return False

    def _may_end(self, event: Any) -> bool:
        """A run ends with its last task, or when that is given up with its node.

        The task may be older than the schedule, and know nothing of it.
        """
        task: api.Task = event.object
        is_over = tasks.is_terminal(task) or not tasks.is_wanted_job(task)
        return task.service_id in self._wake_at and (is_over or isinstance(event, Deleted))


def advance(tx: WriteTx, service_id: str, now: float, random: Random) -> api.Service | None:
    """Begin or end a run, in one change with all that tells of it."""
    service = tx.services.get(service_id)
    schedule = _schedule_of(service)
    if service is None or schedule is None:
        return None
    changed = _next_step(tx, service, schedule, now)
    if changed is None:
        return None
    if schedule.on_failure and runs.is_running(service) and runs.has_failed(changed):
        failure_hook.start(tx, changed, schedule.on_failure, now, random)
    return tx.services.update(changed)


def reset_schedule(tx: WriteTx, service_id: str, now: float) -> api.Service | None:
    """The clock was set: what was due in between is nobody's concern."""
    if not runs.has_schedule(tx.services.get(service_id)):
        return None
    own = tx.services.copy(service_id)
    runs.reset_schedule(own, now)
    return tx.services.update(own)


def _next_step(
    tx: ReadTx, service: api.Service, schedule: schedules.Schedule, now: float
) -> api.Service | None:
    result = None
    if runs.is_running(service):
        found = tx.tasks.find(by.service(service.id))
        result = job_plan.result(service, found, job_plan.plan(service, found, tx.nodes))
        if job_plan.is_stalled(service, found, tx.nodes):
            ended = run_plan.fail_if_next_is_due(service, schedule, job_plan.INTERRUPTED, now)
            if ended is not None:
                return ended
    return run_plan.step(service, schedule, result, now)


def _schedule_of(service: api.Service | None) -> schedules.Schedule | None:
    """What a job's labels say; a manager of before may have let something unreadable pass."""
    if service is None or not runs.has_schedule(service):
        return None
    try:
        return schedules.read(service.spec)
    except InvalidArgumentError as error:
        log.warning("a job cannot run", extra=fields(service=service.id, reason=error))
        return None


def _may_matter(event: Any) -> bool:
    return runs.has_schedule(event.object) and event_filters.is_service_change(event)
