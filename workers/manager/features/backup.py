"""The Backup service, which streams a consistent snapshot of the store."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from swarmd.api.protos.backup_pb2 import BackupPart, TakeBackupRequest
from swarmd.api.protos.backup_pb2_grpc import BackupServicer
from swarmd.api.protos.condition_pb2 import LastBackup
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import NotLeaderError, SwarmError
from swarmd.rpc.authorize import get_caller
from swarmd.store import Store, WriteTx, backup, get_cluster
from workers.manager.features.artifacts.retention import find_uploads

log = get_logger(__name__)


class BackupApi(BackupServicer):
    """The Backup servicer. Snapshots are serialized in a thread, so writes are not blocked."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def Take(self, request: TakeBackupRequest, context: Any) -> AsyncIterator[BackupPart]:
        """Stream a backup. Raises NotLeaderError if this manager's data may be stale."""
        if not self._store.lease.held:
            raise NotLeaderError
        snapshot = backup.take_snapshot(self._store, self._clock.now())
        snapshot.info.needed.SetInParent()
        snapshot.info.needed.uploads.extend(await find_uploads(self._store.view()))
        client = get_caller(context)
        log.info(
            "taking a backup",
            extra=fields(
                objects=sum(snapshot.info.counts.values()),
                version=snapshot.info.version,
                by="the control socket" if client.local else client.node_id,
            ),
        )
        parts = backup.iter_parts(snapshot)
        while (part := await asyncio.to_thread(next, parts, None)) is not None:
            yield part
        await self._record_backup(
            LastBackup(taken_at=snapshot.info.taken_at, node_id=client.node_id)
        )

    async def _record_backup(self, last: LastBackup) -> None:
        """Store the time of the backup for monitoring. A failure does not affect the backup."""

        def change(tx: WriteTx) -> None:
            cluster = get_cluster(tx)
            if cluster is None:
                return
            last.id = cluster.id
            previous = tx.backups.get(last.id)
            if previous is not None:
                last.meta.CopyFrom(previous.meta)
            (tx.backups.create if previous is None else tx.backups.update)(last)

        try:
            await self._store.update(change)
        except SwarmError as error:
            log.info("failed to record the backup time", extra=fields(reason=error))
