"""The Governor gRPC service, which lists and resets circuit breakers."""

from collections.abc import Iterable
from functools import partial
from typing import Any

from swarmd import api
from swarmd.api.protos.governor_pb2 import (
    Breaker,
    ListBreakersRequest,
    ListBreakersResponse,
    ResumeServiceRequest,
    ResumeServiceResponse,
)
from swarmd.api.protos.governor_pb2_grpc import GovernorServicer
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError
from swarmd.rules.lifecycle import breakers
from swarmd.store import ReadTx, Store, by
from workers.manager.orchestrators import manual_starts
from workers.manager.orchestrators.replica_restarts import replacements


class GovernorApi(GovernorServicer):
    """Handlers that read and update the store. The orchestrators react to their changes."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def ListBreakers(
        self, request: ListBreakersRequest, context: Any
    ) -> ListBreakersResponse:
        tx = self._store.view()
        stored: Iterable[Breaker | None] = tx.breakers.find()
        if request.service_ids:
            stored = map(tx.breakers.get, request.service_ids)
        open_breakers = [
            breaker for breaker in stored if breaker is not None and breakers.is_open(breaker)
        ]
        return ListBreakersResponse(breakers=sorted(open_breakers, key=lambda breaker: breaker.id))

    async def ResumeService(
        self, request: ResumeServiceRequest, context: Any
    ) -> ResumeServiceResponse:
        if not request.service_id:
            raise InvalidArgumentError("service_id is required")
        was_held = await self._store.update(
            partial(manual_starts.release, service_id=request.service_id)
        )
        now = self._clock.now()
        changes = [
            partial(replacements.start, task_id=task_id, now=now)
            for task_id in find_delayed_tasks(self._store.view(), request.service_id)
        ]
        started = await self._store.batch(changes)
        count = sum(isinstance(result, api.Task) for result in started)
        return ResumeServiceResponse(was_held=was_held, started=count)


def find_delayed_tasks(tx: ReadTx, service_id: str) -> list[str]:
    """Return the tasks that wait only for a restart delay or circuit breaker, not an update."""
    service = tx.services.get(service_id)
    if service is None:
        return []
    ready = tx.tasks.find(by.all_of(by.desired_state(api.TaskState.READY), by.service(service_id)))
    return [
        task.id
        for task in ready
        if not TaskLabel.UPDATE.is_set(task) and replacements.slot_is_free(tx, service, task)
    ]
