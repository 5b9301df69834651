"""The Data gRPC service."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Any, Final

from swarmd.api import nodes, services
from swarmd.api.protos.data_pb2 import (
    DataCall,
    DataDirectory,
    DataMove,
    GetDataMoveRequest,
    ListDataRequest,
    ListDataResponse,
    MoveDataRequest,
    RemoveDataRequest,
    RemoveDataResponse,
    ReplicaData,
    ReportDataRequest,
    ReportDataResponse,
)
from swarmd.api.protos.data_pb2_grpc import DataServicer
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError, SwarmError
from swarmd.rpc.authorize import get_caller
from swarmd.rules.runtime import replica_data
from swarmd.store import Store, by
from workers.manager.common.placement import data_records
from workers.manager.features.data import inventory, move_requests, replicas
from workers.manager.features.data.mover import ACTIONS, DataMover
from workers.manager.features.data.node_client import NodeClient

_MEASURE_SECONDS: Final = 20.0


class DataApi(DataServicer):
    """The handlers, and the leader component that runs their moves."""

    def __init__(self, store: Store, client: NodeClient, clock: Clock, rng: Random) -> None:
        self.mover = DataMover(store, client, clock, rng)
        self._store = store
        self._client = client
        self._clock = clock
        self._rng = rng

    async def ReportData(self, request: ReportDataRequest, context: Any) -> ReportDataResponse:
        node_id, tx = get_caller(context).node_id, self._store.view()
        if len(request.copies) > replica_data.MAX_PER_NODE:
            limit = f"{replica_data.MAX_PER_NODE:,}"
            raise InvalidArgumentError(f"a node can report at most {limit} data directories")
        if (node := tx.nodes.get(node_id)) is None:
            raise NotFoundError("node", node_id)
        names = {record.id for record in tx.data.find(by.node(node_id))}
        names.update(filter(replica_data.is_name, request.copies))
        apply = partial(
            inventory.apply_report,
            node_id=node_id,
            report=request,
            clock=self._clock,
            rng=self._rng,
        )
        changes = [partial(apply, replica=name) for name in sorted(names)]
        for result in await self._store.batch(changes) if changes else ():
            if isinstance(result, SwarmError):
                raise result
        if node.unreported_since:
            await self._store.update(partial(inventory.confirm_report, node_id=node_id))
        return ReportDataResponse()

    async def ListData(self, request: ListDataRequest, context: Any) -> ListDataResponse:
        tx = self._store.view()
        directories = [
            inventory.describe(tx, record, copy)
            for record in sorted(tx.data.find(), key=lambda record: replica_data.split(record.id))
            for copy in inventory.listed_copies(tx, record)
        ]
        by_node = defaultdict(list)
        for directory in directories:
            directory.error = self._why_unreachable(directory.node_id) or directory.error
            if not directory.error:
                directory.error = "not measured in time"
                by_node[directory.node_id].append(directory)
        with contextlib.suppress(TimeoutError):
            async with time_limit(_MEASURE_SECONDS):
                await asyncio.gather(*map(self._measure, by_node.values()))
        return ListDataResponse(directories=directories)

    def _why_unreachable(self, node_id: str) -> str:
        if (node := self._store.view().nodes.get(node_id)) is None:
            return "node removed"
        if not nodes.is_ready(node):
            return "node down"
        return "node does not run swarmd" if nodes.is_foreign(node) else ""

    async def _measure(self, directories: Sequence[DataDirectory]) -> None:
        for directory in directories:
            request = DataCall(action=DataCall.MEASURE, replica=directory.replica)
            try:
                size = await self._client.call(directory.node_id, request)
                directory.bytes, directory.path, directory.error = size.bytes, size.path, ""
                directory.owner = size.owner
                directory.stamp.used_at = directory.stamp.used_at or size.stamp.used_at
            except SwarmError as error:
                directory.error = "missing" if isinstance(error, NotFoundError) else str(error)

    async def MoveData(self, request: MoveDataRequest, context: Any) -> DataMove:
        replica_data.split(request.replica)
        if request.mode not in DataMove.Mode.values():
            raise InvalidArgumentError(f"unknown mode {request.mode}: upgrade the managers")
        if request.mode == DataMove.RENAME:
            replica_data.split(request.new_name)
        owners = data_records.services_of(self._store.view(), request.replica)
        if any(map(services.is_per_node, owners)) and request.mode != DataMove.COPY:
            return await self._change_in_place(request)
        return await self._store.update(
            lambda tx: move_requests.begin(tx, request, self._clock, self._rng)
        )

    async def _change_in_place(self, request: MoveDataRequest) -> DataMove:
        """Accept, create or rename the directories of a global service, which never move."""
        tx, replica = self._store.view(), request.replica
        node_ids = [request.node_id]
        if request.mode == DataMove.RENAME:
            copies = (tx.data.get(replica) or ReplicaData()).copies
            node_ids = [copy.node_id for copy in copies if tx.nodes.get(copy.node_id)]
        call = DataCall(action=ACTIONS[request.mode], replica=replica, successor=request.new_name)
        for node_id in node_ids:
            await self._client.call(node_id, call)
        idle = list(filter(replicas.is_idle, data_records.users(tx, replica, request.node_id)))
        await self._store.update(lambda tx: replicas.replace(tx, idle, self._clock, self._rng))
        target = data_records.copy_on(tx, request.node_id)
        return DataMove(mode=request.mode, state=DataMove.SUCCEEDED, target=target)

    async def GetDataMove(self, request: GetDataMoveRequest, context: Any) -> DataMove:
        if (record := self._store.view().data.get(request.replica)) is None:
            raise NotFoundError("data directory", request.replica)
        move = DataMove(copied_bytes=self.mover.copied[record.move.id])
        move.MergeFrom(record.move)
        return move

    async def RemoveData(self, request: RemoveDataRequest, context: Any) -> RemoveDataResponse:
        replica, tx = request.replica, self._store.view()
        replica_data.split(replica)
        copy = inventory.find_removable(tx, replica, request.node)
        if tx.nodes.get(copy.node_id) is not None:
            if reason := self._why_unreachable(copy.node_id):
                raise FailedPreconditionError(
                    f"cannot delete the data on {copy.hostname} ({reason}); if the host is lost,"
                    f" run `swarmctl node rm {copy.node_id}` first"
                )
            await self._client.call(copy.node_id, DataCall(action=DataCall.REMOVE, replica=replica))
        await self._store.update(lambda tx: inventory.forget(tx, replica, copy.node_id))
        return RemoveDataResponse()
