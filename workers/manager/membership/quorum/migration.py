"""Migration of the store from SQLite to etcd when a second manager joins.

1. Write quorum.json in the "moving" state and start an empty etcd.
2. Pause writes and copy all objects.
3. Mark the migration as complete in quorum.json and restart the manager.

SQLite remains authoritative until the last step. A failure is rolled back immediately, and a crash
at the next start. Reads and tasks are not interrupted, but writes wait for the copy and the
restart.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.ipc.messages import Quorum, Up
from swarmd.security import data_key
from swarmd.state.quorum_file import MOVING, QuorumFile, change, discard
from swarmd.state.state_dir import StateDir, make_directory
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.etcd.transfer import copy_into
from swarmd.system.etcd_program import find_etcd
from workers.manager.membership.quorum.disk import check_disk_space
from workers.manager.membership.quorum.leaving import discard_membership

log = get_logger(__name__)
_STARTUP_TIMEOUT_SECONDS: Final = 60.0


class StoreMigration:
    """A one-time migration, after which the manager must restart."""

    def __init__(
        self, store: Store, state_dir: StateDir, report: Callable[[Up], None], *, clock: Clock
    ) -> None:
        self._store = store
        self._state_dir = state_dir
        self._report = report
        self._clock = clock

    async def migrate(self, node_id: str, address: str) -> None:
        """Copy the store into a one-member etcd cluster and stop writing to SQLite.

        Raises SwarmError or OSError if the migration was rolled back.
        """
        await asyncio.to_thread(find_etcd)
        log.info("moving the store into etcd")
        quorum = QuorumFile(node_id=node_id, members={node_id: address}, start=MOVING)
        try:
            await asyncio.to_thread(self._prepare, quorum)
            self._report(Quorum(shared=True))
            await self._copy()
        except (SwarmError, OSError):
            if not self._store.retired:
                await discard_membership(self._state_dir, self._report)
                raise
            # The final write to quorum.json may have succeeded. The file decides at the next start.
            log.exception("the result of the store migration is unknown: restarting")

    def _prepare(self, quorum: QuorumFile) -> None:
        check_disk_space(self._state_dir.root, self._state_dir.store.stat().st_size)
        discard(self._state_dir.etcd)  # left over from an earlier attempt
        make_directory(self._state_dir.etcd)
        quorum.save(self._state_dir.quorum)

    async def _copy(self) -> None:
        client = EtcdClient(self._state_dir.etcd / "client:0")
        try:
            await self._wait_for_etcd(client)
            async with self._store.freeze() as snapshot:
                start = self._clock.monotonic()
                keys = await asyncio.to_thread(data_key.ensure_data_keys, self._state_dir.node_key)
                await copy_into(client, snapshot, keys.make_cipher(self._state_dir.node_key))
                self._store.retire()  # a write after the next step would be lost
                await asyncio.to_thread(change, self._state_dir.quorum, QuorumFile.as_started)
                elapsed = round(self._clock.monotonic() - start, 3)
                log.info(
                    "moved the store into etcd",
                    extra=fields(objects=len(snapshot.rows), seconds=elapsed),
                )
        finally:
            await client.close()

    async def _wait_for_etcd(self, client: EtcdClient) -> None:
        try:
            async with time_limit(_STARTUP_TIMEOUT_SECONDS):
                while True:
                    try:
                        await client.get(b"any")
                    except UnavailableError:
                        await self._clock.sleep(0.05)
                    else:
                        return
        except TimeoutError as error:
            raise UnavailableError("etcd did not start in time: see its log") from error
