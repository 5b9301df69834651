"""Record the last success of each scheduled job, which its status keeps only until the next run."""

from functools import partial
from typing import Any

from swarmd import api
from swarmd.api import times
from swarmd.api.conditions import UpdateCondition
from swarmd.api.protos.stats_pb2 import JobSuccess
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.jobs import runs
from swarmd.store import Committed, Deleted, ReadTx, Select, Store, Updated, Watcher, WriteTx

log = get_logger(__name__)


def last_success(tx: ReadTx, service: api.Service) -> float:
    """Return the time at which the job's last successful run ended, or 0."""
    if _has_succeeded(service):
        return times.seconds(service.update_status.completed_at)
    stored = tx.successes.get(service.id)
    return times.seconds(stored.at) if stored else 0.0


class JobSuccesses:
    """The leader component that stores the successes."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def run(self) -> None:
        """Record successes until cancelled."""
        select = Select(api.Service, actions={Updated, Deleted}, where=self._is_relevant)
        await self._store.follow(self._follow, select)

    def _is_relevant(self, event: Any) -> bool:
        if isinstance(event, Deleted):
            return self._store.view().successes.get(event.object.id) is not None
        return _has_succeeded(event.object)

    async def _follow(self, watcher: Watcher) -> None:
        tx = self._store.view()
        recorded = [api.Service(id=success.id) for success in tx.successes.find()]
        await self._record([*filter(_has_succeeded, tx.services.find()), *recorded])
        async for events in watcher:
            await self._record(
                [event.object for event in events if not isinstance(event, Committed)]
            )

    async def _record(self, services: list[api.Service]) -> None:
        results = await self._store.batch([partial(_update, service) for service in services])
        if errors := [result for result in results if isinstance(result, SwarmError)]:
            log.warning("failed to record a job's success", extra=fields(reason=errors[0]))


def _has_succeeded(service: api.Service) -> bool:
    return UpdateCondition.RUN_COMPLETED.holds(service.update_status) and runs.has_schedule(service)


def _update(service: api.Service, tx: WriteTx) -> None:
    old, at = tx.successes.get(service.id), service.update_status.completed_at
    if tx.services.get(service.id) is None:
        if old is not None:
            tx.successes.delete(service.id)
    elif _has_succeeded(service) and old is None:
        tx.successes.create(JobSuccess(id=service.id, at=at))
    elif _has_succeeded(service) and old is not None and old.at != at:
        tx.successes.update(JobSuccess(id=service.id, meta=old.meta, at=at))
