"""The Maintenance gRPC service."""

import asyncio
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import services
from swarmd.api.lifecycle.moves import Reason
from swarmd.api.protos.maintenance_pb2 import (
    PlanRequest,
    PlanResponse,
    RebalanceRequest,
    RebalanceResponse,
    ReplaceTasksRequest,
    ReplaceTasksResponse,
)
from swarmd.api.protos.maintenance_pb2_grpc import MaintenanceServicer
from swarmd.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError
from swarmd.store import Store, WriteTx
from workers.manager.maintenance import forecast, rebalance
from workers.manager.orchestrators import exited_slots, moves

MAX_REPLACED_TASKS: Final = 100  # per request, which is one transaction


class MaintenanceApi(MaintenanceServicer):
    """Handlers that request moves and predict the effect of changes."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._planning = asyncio.Lock()  # each plan holds a copy of the store

    async def ReplaceTasks(
        self, request: ReplaceTasksRequest, context: Any
    ) -> ReplaceTasksResponse:
        if not 0 < len(request.task_ids) <= MAX_REPLACED_TASKS:
            raise InvalidArgumentError(f"task_ids must have 1 to {MAX_REPLACED_TASKS} entries")

        def change(tx: WriteTx) -> None:
            for task_id in request.task_ids:
                if not exited_slots.refill(tx, task_id, self._clock.now(), self._rng):
                    moves.request(tx, task_id, Reason.RESTART)

        await self._store.update(change)
        return ReplaceTasksResponse()

    async def Rebalance(self, request: RebalanceRequest, context: Any) -> RebalanceResponse:
        selected = [self._get_service(key) for key in dict.fromkeys(request.service_ids)]
        if not selected:
            selected = list(filter(services.is_replicated, self._store.view().services.find()))
        return await rebalance.rebalance(self._store, selected, dry_run=request.dry_run)

    async def Plan(self, request: PlanRequest, context: Any) -> PlanResponse:
        async with self._planning:
            forecast.check_request(self._store.view(), request)
            snapshot = forecast.Snapshot.capture(self._store)
            return await asyncio.to_thread(
                lambda: asyncio.run(forecast.forecast(snapshot, request, self._clock, self._rng))
            )

    def _get_service(self, service_id: str) -> api.Service:
        service = self._store.view().services.get(service_id)
        if service is None:
            raise NotFoundError("service", service_id)
        return service
