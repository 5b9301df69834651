"""The leader component that carries out stored moves, and has nodes mark superseded copies.

Each record has at most one worker, so a copy is never marked while the replica moves back to it.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.data_pb2 import DataCall, DataMove, ReplicaData
from swarmd.api.runtime import replica_data
from swarmd.api.settings import kinds
from swarmd.clock import Clock
from swarmd.concurrency import first_of
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import ReadTx, Select, Store, WriteTx, by
from swarmd.store.watch import WatchOverflowError
from workers.manager.data import move_steps
from workers.manager.data.node_client import NodeClient
from workers.manager.placement import data_homes

log = get_logger(__name__)

_RETRY_SECONDS: Final = 5.0
_START_SECONDS: Final = 30.0
_Step = Callable[[WriteTx, ReplicaData, Clock, Random], None]


class DataMover:
    """Runs a worker for each record that has unfinished work."""

    def __init__(self, store: Store, client: NodeClient, clock: Clock, rng: Random) -> None:
        self.copied: Counter[str] = Counter()
        """The bytes that each active copy has sent, by the ID of its move."""
        self._store = store
        self._client = client
        self._clock = clock
        self._rng = rng

    async def run(self) -> None:
        """Start workers until cancelled."""
        workers: dict[str, asyncio.Task[None]] = {}

        def start_workers() -> None:
            tx = self._store.view()
            for replica in [replica for replica, worker in workers.items() if worker.done()]:
                del workers[replica]
            for record in tx.data.find(by.moved()):
                if record.id not in workers and _has_work(tx, record):
                    workers[record.id] = group.create_task(self._work(record.id))

        async with asyncio.TaskGroup() as group:
            await self._wait_until(start_workers)

    async def _work(self, replica: str) -> None:
        while _has_work(self._store.view(), record := self._get(replica)):
            try:
                if record.move.state in replica_data.ACTIVE:
                    await first_of(self._move(record), self._wait_ended(record))
                else:
                    await self._mark_stale(record)
            except SwarmError as error:
                details = fields(replica=replica, reason=error)
                log.warning("failed to finish a data move; retrying", extra=details)
                await self._clock.sleep(_RETRY_SECONDS)

    async def _move(self, record: ReplicaData) -> None:
        if record.move.state == DataMove.STARTING:
            has_result = self._wait_until(
                lambda: move_steps.start_error(self._store.view(), record) is not None, record.id
            )
            await first_of(has_result, self._clock.sleep(_START_SECONDS))
            is_late = move_steps.start_error(self._store.view(), record) is None
            await self._step(record, move_steps.give_up if is_late else move_steps.finish)
        elif record.move.state == DataMove.CHECKING:
            try:
                await self._provide_data(record)
                await self._step(record, move_steps.switch)
            except SwarmError as error:
                await self._update(record, DataMove(state=DataMove.FAILED, error=str(error)))
        else:
            error_text = "the leader changed or restarted"
            await self._update(record, DataMove(state=DataMove.FAILED, error=error_text))

    async def _provide_data(self, record: ReplicaData) -> None:
        move, request = record.move, partial(DataCall, replica=record.id)
        if move.mode != DataMove.COPY:
            action = DataCall.CREATE if move.mode == DataMove.EMPTY else DataCall.ADOPT
            await self._client.call(move.target.node_id, request(action=action))
            return
        size = (
            await self._client.call(move.source.node_id, request(action=DataCall.MEASURE))
        ).bytes
        await self._client.call(move.target.node_id, request(action=DataCall.CHECK, bytes=size))
        await self._step(record, move_steps.stop)
        await self._wait_until(
            lambda: move_steps.has_stopped(self._store.view(), record), record.id
        )
        await self._update(record, DataMove(state=DataMove.COPYING, total_bytes=size))
        service = data_homes.find_service(self._store.view(), record.id) or api.Service()
        user = service.spec.task.container.user.partition(":")[0]
        send = request(action=DataCall.SEND, numeric_owners=user.isdecimal())
        try:
            await self._client.copy(move, send, lambda size: self.copied.update({move.id: size}))
        finally:
            del self.copied[move.id]

    async def _mark_stale(self, record: ReplicaData) -> None:
        node_id = _nodes_to_mark(self._store.view(), record)[0]
        await self._client.call(node_id, DataCall(action=DataCall.MARK_STALE, replica=record.id))

        def change(tx: WriteTx) -> None:
            current = data_homes.edit(tx, record.id)
            current.superseded[:] = [other for other in current.superseded if other != node_id]
            for copy in current.copies:
                copy.stale |= copy.node_id == node_id
            data_homes.save(tx, current)

        await self._store.update(change)

    async def _update(self, record: ReplicaData, changes: DataMove) -> None:
        await self._step(record, lambda _tx, current, *_: current.move.MergeFrom(changes))

    async def _step(self, record: ReplicaData, step: _Step) -> None:
        """Commit a step, unless the move has been cancelled or replaced."""

        def change(tx: WriteTx) -> None:
            current = data_homes.edit(tx, record.id)
            if _continues(current, record):
                step(tx, current, self._clock, self._rng)
                data_homes.save(tx, current)

        await self._store.update(change)

    async def _wait_ended(self, record: ReplicaData) -> None:
        await self._wait_until(lambda: not _continues(self._get(record.id), record))

    async def _wait_until(self, condition: Callable[[], object], replica: str = "") -> None:
        """Evaluate a condition after each change of a record, a node or a task of the replica."""
        selects: list[Select[Any]] = [Select(ReplicaData), Select(api.Node)]
        if replica:
            selects.append(
                Select(api.Task, where=lambda event: replica_data.name_of(event.object) == replica)
            )
        while True:
            with contextlib.suppress(WatchOverflowError):
                async with self._store.watch(*selects) as watcher:
                    while not condition():
                        await watcher.next()
                    return

    def _get(self, replica: str) -> ReplicaData:
        return self._store.view().data.get(replica) or ReplicaData()


def _continues(current: ReplicaData, record: ReplicaData) -> bool:
    return current.move.id == record.move.id and current.move.state in replica_data.ACTIVE


def _has_work(tx: ReadTx, record: ReplicaData) -> bool:
    return record.move.state in replica_data.ACTIVE or bool(_nodes_to_mark(tx, record))


def _nodes_to_mark(tx: ReadTx, record: ReplicaData) -> list[str]:
    holders = filter(None, map(tx.nodes.get, record.superseded))
    return [n.id for n in holders if nodes.is_ready(n) and kinds.reads(n, replica_data.KIND)]
