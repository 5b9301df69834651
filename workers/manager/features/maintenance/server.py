"""The Maintenance gRPC service."""

import asyncio
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import networks, services
from swarmd.api.protos.maintenance_pb2 import (
    ListHoldingsRequest,
    ListHoldingsResponse,
    PairNodesRequest,
    PairNodesResponse,
    PlanRequest,
    PlanResponse,
    RebalanceRequest,
    RebalanceResponse,
    ReplaceTasksRequest,
    ReplaceTasksResponse,
    TransferRequest,
    TransferResponse,
)
from swarmd.api.protos.maintenance_pb2_grpc import MaintenanceServicer
from swarmd.common.clock import Clock
from swarmd.errors import InvalidArgumentError, NotFoundError, PermissionDeniedError
from swarmd.rpc.authorize import get_caller
from swarmd.rules.lifecycle.moves import Reason
from swarmd.security.identity import MANAGER
from swarmd.store import Store, WriteTx
from workers.manager.features.maintenance import (
    forecast,
    holdings,
    network_moves,
    pairing,
    rebalance,
    transfer_forecast,
)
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

    async def ListHoldings(
        self, request: ListHoldingsRequest, context: Any
    ) -> ListHoldingsResponse:
        caller, tx = get_caller(context), self._store.view()
        if caller.role != MANAGER and caller.node_id != request.node_id:
            raise PermissionDeniedError("a worker can list only its own holdings")
        if (node := tx.nodes.get(request.node_id)) is None:
            raise NotFoundError("node", request.node_id)
        return ListHoldingsResponse(holdings=holdings.find(tx, node))

    async def PairNodes(self, request: PairNodesRequest, context: Any) -> PairNodesResponse:
        await self._store.update(lambda tx: pairing.pair(tx, request.first_id, request.second_id))
        return PairNodesResponse()

    async def Transfer(self, request: TransferRequest, context: Any) -> TransferResponse:
        edit: transfer_forecast.Edit
        if request.vacated_node_id:
            edit = partial(pairing.vacate, node_id=request.vacated_node_id)
        else:
            driver = networks.OVERLAY if request.to_engines else networks.NODES
            edit = partial(network_moves.move, network_ids=request.network_ids, driver=driver)
        async with self._planning:
            snapshot = forecast.Snapshot.capture(self._store)
            predict = partial(transfer_forecast.predict, snapshot, edit, self._clock, self._rng)
            response = await asyncio.to_thread(lambda: asyncio.run(predict()))
            if not request.dry_run and (request.force or not response.risks):
                await self._store.update(edit)
            return response

    def _get_service(self, service_id: str) -> api.Service:
        service = self._store.view().services.get(service_id)
        if service is None:
            raise NotFoundError("service", service_id)
        return service
