"""Copy a complete store into etcd."""

from collections.abc import Iterator, Sequence
from typing import Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.security.encryption import RecordCipher
from swarmd.store.backend import Row, Snapshot
from swarmd.store.etcd import keys
from swarmd.store.etcd.client import EtcdClient

_MAX_BATCH_ROWS: Final = 500
_MAX_BATCH_BYTES: Final = 1 << 20


async def copy_into(client: EtcdClient, snapshot: Snapshot, cipher: RecordCipher) -> None:
    """Replace the store in etcd with the snapshot.

    The version is written last and marks the copy as complete. After an UnavailableError, call this
    again.
    """
    delete_all = etcd.DeleteRangeRequest(key=keys.STORE, range_end=keys.prefix_end(keys.STORE))
    await client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_delete_range=delete_all)]))
    for rows in _split_batches(snapshot.rows):
        puts = [make_put_request(row, cipher) for row in rows]
        await client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=put) for put in puts]))
    version = etcd.PutRequest(key=keys.VERSION, value=str(snapshot.version).encode())
    await client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=version)]))


def make_put_request(row: Row, cipher: RecordCipher) -> etcd.PutRequest:
    """Encrypt a row and build the request that stores it."""
    assert row.data is not None
    value = keys.pack_value(row.version, cipher.encrypt(row.data, row.associated_data))
    return etcd.PutRequest(key=keys.object_key(row.kind, row.id), value=value)


def _split_batches(rows: Sequence[Row]) -> Iterator[list[Row]]:
    batch: list[Row] = []
    size = 0
    for row in rows:
        if batch and (len(batch) >= _MAX_BATCH_ROWS or size >= _MAX_BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(row)
        size += len(row.data or b"")
    if batch:
        yield batch
