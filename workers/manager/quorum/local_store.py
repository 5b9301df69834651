"""The LocalStore service, with which a manager's own tasks start before there is a quorum."""

import asyncio
from collections.abc import Collection
from typing import Any

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.local_store_pb2 import GetOwnPayloadsRequest, GetOwnPayloadsResponse
from swarmd.api.protos.local_store_pb2_grpc import LocalStoreServicer
from swarmd.errors import UnavailableError
from swarmd.rpc.authorize import get_caller
from swarmd.security import data_key
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd import local_copy
from swarmd.store.rows import decode_row


class LocalStore(LocalStoreServicer):
    """A reader of the local copy. The copy may be outdated, but a secret's data never changes."""

    def __init__(self, state_dir: StateDir) -> None:
        self._key = state_dir.node_key
        self._path = state_dir.etcd / "data" / "member" / "snap" / "db"

    async def GetOwnPayloads(
        self, request: GetOwnPayloadsRequest, context: Any
    ) -> GetOwnPayloadsResponse:
        return await asyncio.to_thread(self._read, get_caller(context).node_id, request.ids)

    def _read(self, node_id: str, ids: Collection[str]) -> GetOwnPayloadsResponse:
        if (keys := data_key.read_data_keys(self._key)) is None:
            raise UnavailableError("this manager has no copy of the store yet")
        cipher = keys.make_cipher(self._key)
        rows = local_copy.read_rows(self._path, ("task", "secret", "config"), cipher)
        objects = [decode_row(row, str(self._path)) for row in rows]
        allowed = {
            payload_id
            for task in objects
            # After a clean shutdown, the replacement of a pinned task has no node yet.
            if isinstance(task, api.Task)
            and task.node_id in (node_id, "")
            and tasks.cannot_move(task)
            for payload_id in tasks.payload_ids(task)
        }.intersection(ids)
        payloads = [item for item in objects if item.id in allowed]
        secrets = (item for item in payloads if isinstance(item, api.Secret))
        return GetOwnPayloadsResponse(
            secrets=[secret for secret in secrets if not secret.spec.HasField("driver")],
            configs=[item for item in payloads if isinstance(item, api.Config)],
        )
