"""The Backup service: everything that the store shows at one moment, in parts."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from swarmd.api.protos.backup_pb2 import BackupPart, TakeBackupRequest
from swarmd.api.protos.backup_pb2_grpc import BackupServicer
from swarmd.api.protos.condition_pb2 import LastBackup
from swarmd.clock import Clock
from swarmd.errors import NotLeaderError, SwarmError
from swarmd.logs import fields, get_logger
from swarmd.rpc.authorize import get_caller
from swarmd.store import Store, WriteTx, backup, get_cluster

log = get_logger(__name__)


class BackupApi(BackupServicer):
    """The view is taken at once; it is written down in a thread, while the store goes on."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def Take(self, request: TakeBackupRequest, context: Any) -> AsyncIterator[BackupPart]:
        """The parts; raises NotLeaderError where another manager may have written since."""
        if not self._store.lease.held:
            raise NotLeaderError
        taken = backup.take_snapshot(self._store, self._clock.now())
        by = get_caller(context)
        log.info(
            "taking a backup",
            extra=fields(
                objects=sum(taken.info.counts.values()),
                version=taken.info.version,
                by="the control socket" if by.local else by.node_id,
            ),
        )
        parts = backup.iter_parts(taken)
        while (part := await asyncio.to_thread(next, parts, None)) is not None:
            yield part
        await self._remember(LastBackup(taken_at=taken.info.taken_at, node_id=by.node_id))

    async def _remember(self, last: LastBackup) -> None:
        """It is for those who look whether there is one: the backup is whole without."""

        def change(tx: WriteTx) -> None:
            cluster = get_cluster(tx)
            if cluster is None:
                return
            last.id = cluster.id
            known = tx.backups.get(last.id)
            if known is not None:
                last.meta.CopyFrom(known.meta)
            (tx.backups.create if known is None else tx.backups.update)(last)

        try:
            await self._store.update(change)
        except SwarmError as error:
            log.info("cannot store when this backup was taken", extra=fields(reason=error))
