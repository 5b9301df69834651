"""A whole store into an etcd that holds none."""

from collections.abc import Iterator, Sequence
from typing import Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.security.encryption import RecordCipher
from swarmd.store.backend import Row, Snapshot
from swarmd.store.etcd import keys
from swarmd.store.etcd.client import EtcdClient

_MOST_ROWS: Final = 500
_MOST_BYTES: Final = 1 << 20


async def copy_into(client: EtcdClient, loaded: Snapshot, sealer: RecordCipher) -> None:
    """Write every row, then the version, without which nothing of it counts.

    Whatever store was there is gone. Raises UnavailableError, and then it is to be done again.
    """
    everything = etcd.DeleteRangeRequest(key=keys.STORE, range_end=keys.prefix_end(keys.STORE))
    await client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_delete_range=everything)]))
    for rows in _slices(loaded.rows):
        puts = [make_put_request(row, sealer) for row in rows]
        await client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=one) for one in puts]))
    version = etcd.PutRequest(key=keys.VERSION, value=str(loaded.version).encode())
    await client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=version)]))


def make_put_request(row: Row, sealer: RecordCipher) -> etcd.PutRequest:
    """How a row is kept."""
    assert row.data is not None
    value = keys.pack_value(row.version, sealer.encrypt(row.data, row.associated_data))
    return etcd.PutRequest(key=keys.object_key(row.kind, row.id), value=value)


def _slices(rows: Sequence[Row]) -> Iterator[list[Row]]:
    some: list[Row] = []
    size = 0
    for row in rows:
        if some and (len(some) >= _MOST_ROWS or size >= _MOST_BYTES):
            yield some
            some, size = [], 0
        some.append(row)
        size += len(row.data or b"")
    if some:
        yield some
