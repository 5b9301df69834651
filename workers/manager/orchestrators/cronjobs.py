"""Runs services written for swarm-cronjob: replicated with 0 replicas, or global, and its labels.

A run is what it would do: an update that starts the tasks anew, with as many replicas as a label
says. Where swarm-cronjob itself runs in the cluster, it does so, and this loop looks on.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import images, schedules, services, tasks, times
from swarmd.api.runs import LATE_SECONDS
from swarmd.api.schedules import Overlap, Schedule, is_for_swarm_cronjob
from swarmd.clock import Clock
from swarmd.errors import InvalidArgumentError
from swarmd.logs import fields, get_logger
from swarmd.store import Created, Deleted, Event, Select, Store, Updated, WriteTx, by
from workers.manager.orchestrators import event_filters
from workers.manager.orchestrators.loop import TimedLoop

log = get_logger(__name__)
_ITSELF: Final = "crazymax/swarm-cronjob"


class CronJobs(TimedLoop):
    """Looks at each such service when it changed, and at its times."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self._wake_at: dict[str, float] = {}
        self._dealt_with: dict[str, tuple[str, float]] = {}  # of which schedule, until when

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Service, where=_matters),)

    async def resync(self) -> None:
        mine = (one.id for one in self.store.view().services.find() if is_for_swarm_cronjob(one))
        self._wake_at = dict.fromkeys(mine, 0.0)

    def handle_event(self, event: Event) -> None:
        if isinstance(event, Created | Updated | Deleted):
            self._wake_at[event.object.id] = 0.0

    async def wait_due(self) -> None:
        await self.wait_until(min(self._wake_at.values(), default=None))

    async def reconcile(self) -> None:
        now = self.clock.now()
        to_run = []
        set_by = self.detect_clock_jump()
        for service_id in [one for one, at in self._wake_at.items() if at <= now or set_by]:
            service = self.store.view().services.get(service_id)
            schedule = _schedule_of(service)
            if service is None or schedule is None:
                del self._wake_at[service_id]
                self._dealt_with.pop(service_id, None)
                continue
            if self._is_due(service, schedule, now):
                to_run.append(
                    partial(trigger_run, service_id=service_id, replicas=schedule.replicas)
                )
            self._dealt_with[service_id] = schedule.text, now
            following = schedule.next_after(now)
            self._wake_at[service_id] = float("inf") if following is None else following
        await self.commit(to_run)

    def _is_due(self, service: api.Service, schedule: Schedule, now: float) -> bool:
        """What was missed for longer than a change of leaders takes is not made up for."""
        text, known = self._dealt_with.get(service.id, ("", 0.0))
        if text != schedule.text:
            known = times.seconds(service.meta.updated_at)
        due = schedule.next_after(max(known, now - LATE_SECONDS))
        if due is None or due > now or is_swarm_cronjob_deployed(self.store.view().services.find()):
            return False
        found = self.store.view().tasks.find(by.service(service.id))
        at_work = any(tasks.is_wanted(one) and not tasks.is_terminal(one) for one in found)
        return not (at_work and schedule.overlap is Overlap.SKIP)


def is_swarm_cronjob_deployed(found: Iterable[api.Service]) -> bool:
    """Whether swarm-cronjob is among these services."""
    return any(
        (name := images.image_name(one.spec.task.container.image)) is not None
        and name.path == _ITSELF
        and (services.is_global(one) or one.spec.replicated.replicas > 0)
        for one in found
    )


def trigger_run(tx: WriteTx, service_id: str, replicas: int) -> api.Service | None:
    """Update it so that its tasks start anew; the spec to roll back to stays its owner's."""
    if not is_for_swarm_cronjob(tx.services.get(service_id)):
        return None
    own = tx.services.copy(service_id)
    if services.is_replicated(own):
        own.spec.replicated.replicas = replicas
    own.spec.task.force_update += 1
    own.spec_version.CopyFrom(own.meta.version)
    own.ClearField("update_status")
    return tx.services.update(own)


def _schedule_of(service: api.Service | None) -> Schedule | None:
    if service is None or not is_for_swarm_cronjob(service):
        return None
    try:
        return schedules.read(service.spec)
    except InvalidArgumentError as error:
        log.warning("a service cannot run", extra=fields(service=service.id, reason=error))
        return None


def _matters(event: Any) -> bool:
    return is_for_swarm_cronjob(event.object) and event_filters.is_service_change(event)
