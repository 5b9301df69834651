"""The leader component that carries out stored moves, and has nodes mark superseded copies.

Each record has at most one worker, so a copy is never marked while the replica moves back to it.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.data_pb2 import DataCall, DataMove, ReplicaData
from swarmd.common.clock import Clock
from swarmd.common.concurrency import background, first_of
from swarmd.common.logs import fields, get_logger
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, Select, Store, WriteTx, by
from swarmd.store.watch import WatchOverflowError
from workers.manager.common.placement import data_records
from workers.manager.features.data import move_steps
from workers.manager.features.data.node_client import NodeClient

log = get_logger(__name__)

ACTIONS: Final = {
    DataMove.NO_COPY: DataCall.ADOPT,
    DataMove.EMPTY: DataCall.CREATE,
    DataMove.RENAME: DataCall.RENAME,
}
"""The only call of each mode that copies nothing."""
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
                elif _can_activate(self._store.view(), record):
                    await self._activate(record)
                else:
                    await self._mark_stale(record)
            except SwarmError as error:
                details = fields(replica=replica, reason=error)
                log.warning("failed to finish a data move; retrying", extra=details)
                await self._clock.sleep(_RETRY_SECONDS)

    async def _move(self, record: ReplicaData) -> None:
        if record.move.state == DataMove.STARTING:

            def has_result() -> bool:
                return move_steps.start_error(self._store.view(), self._get(record.id)) is not None

            async with background(self._keep_activating(record.id)):
                await first_of(
                    self._wait_until(has_result, record.id), self._clock.sleep(_START_SECONDS)
                )
            is_late = not has_result()
            await self._step(record, move_steps.give_up if is_late else move_steps.finish)
        elif record.move.state == DataMove.CHECKING:
            try:
                await self._provide_data(record)
                is_rename = record.move.mode == DataMove.RENAME
                await self._step(
                    record, move_steps.finish_rename if is_rename else move_steps.switch
                )
            except SwarmError as error:
                await self._update(record, DataMove(state=DataMove.FAILED, error=str(error)))
        else:
            error_text = "the leader changed or restarted"
            await self._update(record, DataMove(state=DataMove.FAILED, error=error_text))

    async def _provide_data(self, record: ReplicaData) -> None:
        move = record.move
        if move.mode == DataMove.COPY:
            await self._copy(record)
            return
        if move.mode == DataMove.RENAME:
            await self._stop(record)
        request = _request(record, ACTIONS[move.mode], successor=move.new_name)
        await self._client.call(move.target.node_id, request)

    async def _stop(self, record: ReplicaData) -> None:
        await self._step(record, move_steps.stop)
        await self._wait_until(
            lambda: move_steps.has_stopped(self._store.view(), record), record.id
        )

    async def _copy(self, record: ReplicaData) -> None:
        move, source_id = record.move, record.move.source.node_id
        size = (await self._client.call(source_id, _request(record, DataCall.MEASURE))).bytes
        await self._client.call(move.target.node_id, _request(record, DataCall.CHECK, bytes=size))
        await self._stop(record)
        await self._update(record, DataMove(state=DataMove.COPYING, total_bytes=size))
        owners = data_records.services_of(self._store.view(), record.id)
        users = (service.spec.task.container.user.partition(":")[0] for service in owners)
        send = _request(
            self._get(record.id), DataCall.SEND, numeric_owners=any(map(str.isdecimal, users))
        )
        try:
            await self._client.copy(move, send, lambda size: self.copied.update({move.id: size}))
        finally:
            del self.copied[move.id]
        await self._step(record, move_steps.fence)
        if _continues(self._get(record.id), record):
            mark = _request(record, DataCall.MARK_STALE, successor=move.target.hostname)
            with contextlib.suppress(FailedPreconditionError):  # Its disk may be read-only.
                await self._client.call(source_id, mark)

    async def _keep_activating(self, replica: str) -> None:
        while self._get(replica).activation.id:
            await self._wait_until(lambda: _can_activate(self._store.view(), self._get(replica)))
            try:
                await self._activate(self._get(replica))
            except SwarmError:  # If this lasts, the move fails, and `_work` logs the error.
                await self._clock.sleep(_RETRY_SECONDS)

    async def _activate(self, record: ReplicaData) -> None:
        node_id = record.home.node_id
        stamp = (await self._client.call(node_id, _request(record, DataCall.ACTIVATE))).stamp

        def change(tx: WriteTx) -> None:
            current = data_records.edit(tx, record.id)
            if (current.home.node_id, current.activation) == (node_id, record.activation):
                current.ClearField("activation")
                current.home.stamp.CopyFrom(stamp)
                data_records.save(tx, current)

        await self._store.update(change)

    async def _mark_stale(self, record: ReplicaData) -> None:
        node_id = _nodes_to_mark(self._store.view(), record)[0]
        request = _request(record, DataCall.MARK_STALE, successor=record.home.hostname)
        await self._client.call(node_id, request)

        def change(tx: WriteTx) -> None:
            current = data_records.edit(tx, record.id)
            for copy in current.copies:
                copy.stale |= copy.node_id == node_id and data_records.is_stale(current, copy)
            current.superseded[:] = [other for other in current.superseded if other != node_id]
            data_records.save(tx, current)

        await self._store.update(change)

    async def _update(self, record: ReplicaData, changes: DataMove) -> None:
        await self._step(record, lambda _tx, current, *_: current.move.MergeFrom(changes))

    async def _step(self, record: ReplicaData, step: _Step) -> None:
        """Commit a step, unless the move has been cancelled or replaced."""

        def change(tx: WriteTx) -> None:
            current = data_records.edit(tx, record.id)
            if _continues(current, record):
                step(tx, current, self._clock, self._rng)
                data_records.save(tx, current)

        await self._store.update(change)

    async def _wait_ended(self, record: ReplicaData) -> None:
        await self._wait_until(lambda: not _continues(self._get(record.id), record))

    async def _wait_until(self, condition: Callable[[], object], replica: str = "") -> None:
        """Evaluate a condition after each change of a record, a node or a task of the replica."""
        selects: list[Select[Any]] = [Select(ReplicaData), Select(api.Node)]
        if replica:
            selects.append(
                Select(
                    api.Task,
                    where=lambda event: (
                        replica
                        in (replica_data.name_of(event.object), replica_data.used_by(event.object))
                    ),
                )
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
    is_moving = record.move.state in replica_data.ACTIVE
    return is_moving or _can_activate(tx, record) or bool(_nodes_to_mark(tx, record))


def _can_activate(tx: ReadTx, record: ReplicaData) -> bool:
    return bool(record.activation.id) and nodes.is_ready(tx.nodes.get(record.home.node_id))


def _request(record: ReplicaData, action: DataCall.Action.ValueType, **details: Any) -> DataCall:
    return DataCall(
        action=action, replica=record.id, stamp=data_records.current_stamp(record), **details
    )


def _nodes_to_mark(tx: ReadTx, record: ReplicaData) -> list[str]:
    holders = filter(None, map(tx.nodes.get, record.superseded))
    return [n.id for n in holders if nodes.is_ready(n) and not nodes.is_foreign(n)]
