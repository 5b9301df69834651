"""Built-in support for services that are labelled for swarm-cronjob.

Such a service is global, or replicated with 0 replicas. As in swarm-cronjob, a run is a forced
update that sets the replica count from a label. If swarm-cronjob itself is deployed in the cluster,
this loop starts no runs.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import images, services, tasks, times
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import InvalidArgumentError
from swarmd.rules.jobs import schedules
from swarmd.rules.jobs.due_times import LATE_SECONDS
from swarmd.rules.jobs.schedules import Overlap, Schedule, is_for_swarm_cronjob
from swarmd.store import Created, Deleted, Event, Select, Store, Updated, WriteTx, by
from workers.manager.common.loop import Change, TimedLoop
from workers.manager.orchestrators import event_filters

log = get_logger(__name__)
_SWARM_CRONJOB_IMAGE: Final = "crazymax/swarm-cronjob"


class CronJobs(TimedLoop):
    """The loop that triggers swarm-cronjob services on their schedules."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._last_checked: dict[str, tuple[str, float]] = {}  # schedule text and time, by service

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Service, where=_is_relevant),)

    async def resync(self) -> None:
        for service in filter(is_for_swarm_cronjob, self.store.view().services.find()):
            self.deadlines.set(service.id, 0.0)

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Created | Updated | Deleted):
            self.deadlines.set(event.object.id, 0.0)

    async def reconcile(self) -> None:
        now = self.clock.now()
        to_run: list[Change] = []
        for service_id in self.take_due(now):
            with self.guard:
                to_run += self._check(service_id, now)
        await self.commit(to_run)

    def _check(self, service_id: str, now: float) -> list[Change]:
        """Return the change that starts a run if one is due, and schedule the next check."""
        service = self.store.view().services.get(service_id)
        schedule = _read_schedule(service)
        if service is None or schedule is None:
            self._last_checked.pop(service_id, None)
            return []
        is_due = self._is_due(service, schedule, now)
        self._last_checked[service_id] = schedule.text, now
        self.deadlines.set(service_id, schedule.next_after(now))
        run = partial(trigger_run, service_id=service_id, replicas=schedule.replicas)
        return [run] if is_due else []

    def _is_due(self, service: api.Service, schedule: Schedule, now: float) -> bool:
        """Return whether a run is due. Runs missed by more than a leader change are skipped."""
        text, checked_at = self._last_checked.get(service.id, ("", 0.0))
        if text != schedule.text:
            checked_at = times.seconds(service.meta.updated_at)
        due = schedule.next_after(max(checked_at, now - LATE_SECONDS))
        if due is None or due > now or is_swarm_cronjob_deployed(self.store.view().services.find()):
            return False
        service_tasks = self.store.view().tasks.find(by.service(service.id))
        is_running = any(
            tasks.is_wanted(task) and not tasks.is_terminal(task) for task in service_tasks
        )
        return not (is_running and schedule.overlap is Overlap.SKIP)


def is_swarm_cronjob_deployed(all_services: Iterable[api.Service]) -> bool:
    """Return whether one of the services runs swarm-cronjob."""
    return any(
        (name := images.image_name(service.spec.task.container.image)) is not None
        and name.path == _SWARM_CRONJOB_IMAGE
        and (services.is_global(service) or service.spec.replicated.replicas > 0)
        for service in all_services
    )


def trigger_run(tx: WriteTx, service_id: str, replicas: int) -> api.Service | None:
    """Force an update of the service, without changing the spec that a rollback restores."""
    if not is_for_swarm_cronjob(tx.services.get(service_id)):
        return None
    service = tx.services.copy(service_id)
    if services.is_replicated(service):
        service.spec.replicated.replicas = replicas
    service.spec.task.force_update += 1
    service.spec_version.index = services.next_spec_version(service)
    service.ClearField("update_status")
    return tx.services.update(service)


def _read_schedule(service: api.Service | None) -> Schedule | None:
    if service is None or not is_for_swarm_cronjob(service):
        return None
    try:
        return schedules.read(service.spec)
    except InvalidArgumentError as error:
        log.warning(
            "service has an invalid schedule", extra=fields(service=service.id, reason=error)
        )
        return None


def _is_relevant(event: Any) -> bool:
    return is_for_swarm_cronjob(event.object) and event_filters.is_service_change(event)
