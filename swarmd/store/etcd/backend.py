"""Load, commit and follow a store in etcd."""

from collections.abc import AsyncIterator, Sequence
from random import Random
from typing import Any, Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CorruptStateError, ResourceExhaustedError, SwarmError, UnavailableError
from swarmd.security.encryption import DecryptionError, RecordCipher
from swarmd.store.backend import Change, CompactedError, Row, Snapshot, corrupt_store_error
from swarmd.store.etcd import keys
from swarmd.store.etcd.client import EtcdClient
from swarmd.store.etcd.hedging import ATTEMPT_TIMEOUT_SECONDS, MIN_DELAY_SECONDS, hedge
from swarmd.store.etcd.lease import EtcdLease
from swarmd.store.etcd.shared_keys import SharedKeys
from swarmd.store.etcd.transfer import make_put_request

log = get_logger(__name__)
_LOAD_ATTEMPTS: Final = 3
_FIRST_PAGE_ROWS: Final = 64  # start small, because a row can be a megabyte
_MAX_PAGE_ROWS: Final = 2_000
_PAGE_BYTES: Final = 4 << 20
_HEDGE_FACTOR: Final = 4.0  # a write is sent again after this multiple of the last one's duration
_MAX_HEDGE_SECONDS: Final = 2.0


def next_page_size(rows: int, size: int) -> int:
    """Return the row limit for the next page, based on the rows and bytes of the last one."""
    return max(1, min(_MAX_PAGE_ROWS, 4 * rows, rows * _PAGE_BYTES // max(1, size)))


class EtcdBackend:
    """A replicated backend. The manager that holds the lease writes, and the others follow."""

    def __init__(
        self,
        client: EtcdClient,
        lease: EtcdLease,
        cipher: RecordCipher,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.lease = lease
        self._client = client
        self.keys = SharedKeys(client, lease, cipher)
        self._clock = clock
        self._rng = rng
        self._version = 0
        self._revision = 0  # the etcd revision of the last transaction seen
        self._hedge_delay = MIN_DELAY_SECONDS

    @property
    def location(self) -> str:
        return f"etcd at {self._client.socket}"

    async def load(self) -> Snapshot:
        """Read all rows at a single revision that includes every acknowledged write."""
        backoff = Backoff(0.1, 1.0, self._rng)
        for remaining in reversed(range(_LOAD_ATTEMPTS)):
            try:
                return await self._load()
            except UnavailableError as error:  # for example, the revision was compacted
                if not remaining:
                    raise
                delay = backoff.next()
                log.warning(
                    "cannot load the store from etcd yet",
                    extra=fields(reason=error, retry_seconds=delay),
                )
                await self._clock.sleep(delay)
        raise AssertionError("unreachable: the last attempt returns or raises")

    async def _load(self) -> Snapshot:
        stored_version, revision = await self._client.get(keys.VERSION)
        rows: list[Row] = []
        start, limit = keys.OBJECTS, _FIRST_PAGE_ROWS
        while start:
            response = await self._client.get_page(keys.OBJECTS, start, revision, limit)
            rows += [self._decode_row(entry) for entry in response.kvs]
            start = response.kvs[-1].key + b"\0" if response.more else b""
            limit = next_page_size(limit, sum(len(entry.value) for entry in response.kvs))
        record = await self._client.get_page(keys.DATA_KEYS, keys.DATA_KEYS, revision, 1)
        if record.kvs:
            self.keys.follow(record.kvs[0])
        self._version = int(stored_version.value) if stored_version is not None else 0
        self._revision = revision
        return Snapshot(self._version, rows)

    async def latest_version(self) -> int:
        """Return the version at which this manager acquired the lease and became the writer."""
        self.keys.update_record(self.lease.data_keys)
        self.keys.select_active_key()
        return self.lease.version

    async def commit(self, version: int, rows: Sequence[Row]) -> None:
        """Write the rows, retrying after timeouts for as long as the lease is held.

        Raises UnavailableError if leadership is lost. The write may still have been applied, so the
        caller must read the store to find out.
        """
        request = self._build_transaction(version, rows)
        backoff = Backoff(0.02, 0.2, self._rng)
        started_at, attempts = self._clock.monotonic(), 0

        async def send() -> int | None:
            nonlocal attempts
            attempts += 1
            return await self._send(request, version)

        while self.lease.held:
            try:
                revision = await hedge(send, self.lease.lost, self._hedge_delay)
            except UnavailableError as error:
                delay = backoff.next()
                log.warning(
                    "cannot write to etcd yet", extra=fields(reason=error, retry_seconds=delay)
                )
                await self._clock.sleep(delay)
                continue
            except ResourceExhaustedError:
                if attempts > 1:  # give up the lease so that another attempt cannot commit
                    break
                raise
            if revision is None:
                break
            self._version, self._revision = version, revision
            elapsed = self._clock.monotonic() - started_at
            self._hedge_delay = min(
                max(MIN_DELAY_SECONDS, _HEDGE_FACTOR * elapsed), _MAX_HEDGE_SECONDS
            )
            return
        self.lease.mark_lost()
        message = (
            "this manager is no longer the leader: check whether the change was made, then try"
            " again"
        )
        raise UnavailableError(message)

    async def _send(self, request: etcd.TxnRequest, version: int) -> int | None:
        """Return etcd's revision if any attempt has committed. Raises ResourceExhaustedError."""
        try:
            response = await self._client.txn(request, ATTEMPT_TIMEOUT_SECONDS)
            committed, revision = response.succeeded, response.header.revision
            committed = committed or self._was_committed(response, version)
        except ResourceExhaustedError:
            # etcd applies the first write that exceeds its quota, but still returns an error.
            stored_version, revision = await self._client.get(keys.VERSION)
            # Read the leader second, to prove that the lease was held during the first read.
            leader, _ = await self._client.get(keys.LEADER)
            if leader is None or leader.create_revision != self.lease.fence:
                return None
            committed = stored_version is not None and int(stored_version.value) == version
            if not committed:
                raise
        return revision if committed else None

    async def follow(self) -> AsyncIterator[Change]:
        """Yield commits after the last revision seen, in order. Raises CompactedError."""
        backoff = Backoff(0.05, 1.0, self._rng)
        while True:
            try:
                async for change in self._watch():
                    backoff.reset()
                    yield change
            except UnavailableError as error:
                delay = backoff.next()
                log.warning(
                    "cannot watch etcd for changes yet",
                    extra=fields(reason=error, retry_seconds=delay),
                )
                await self._clock.sleep(delay)

    async def _watch(self) -> AsyncIterator[Change]:
        start = self._revision + 1
        async for response in self._client.watch(keys.STORE, keys.prefix_end(keys.STORE), start):
            if response.compact_revision:
                raise CompactedError
            if response.canceled:
                raise UnavailableError(f"etcd ended the watch: {response.cancel_reason}")
            for change, revision in self._group_events(response.events):
                self._revision = revision
                if change is not None:
                    self._version = change.version
                    yield change

    async def close(self) -> None:
        await self._client.close()

    def _build_transaction(self, version: int, rows: Sequence[Row]) -> etcd.TxnRequest:
        ops = [self._build_op(row) for row in rows]
        put = etcd.PutRequest(key=keys.VERSION, value=str(version).encode())
        ops.append(etcd.RequestOp(request_put=put))
        reads = [
            etcd.RequestOp(request_range=etcd.RangeRequest(key=key))
            for key in (keys.VERSION, keys.LEADER)
        ]
        return etcd.TxnRequest(compare=self._build_conditions(), success=ops, failure=reads)

    def _build_conditions(self) -> list[etcd.Compare]:
        equal = etcd.Compare.EQUAL
        fence = etcd.Compare(
            result=equal,
            target=etcd.Compare.CREATE,
            key=keys.LEADER,
            create_revision=self.lease.fence,
        )
        if not self._version:
            version_unchanged = etcd.Compare(
                result=equal, target=etcd.Compare.CREATE, key=keys.VERSION, create_revision=0
            )
        else:
            version_unchanged = etcd.Compare(
                result=equal,
                target=etcd.Compare.VALUE,
                key=keys.VERSION,
                value=str(self._version).encode(),
            )
        return [fence, version_unchanged]

    def _was_committed(self, response: etcd.TxnResponse, version: int) -> bool:
        """Return whether an earlier attempt committed although its response was lost."""
        stored_version, leader = (entry.response_range.kvs for entry in response.responses)
        is_leader = bool(leader) and leader[0].create_revision == self.lease.fence
        return is_leader and bool(stored_version) and int(stored_version[0].value) == version

    def _build_op(self, row: Row) -> etcd.RequestOp:
        if row.data is None:
            key = keys.object_key(row.kind, row.id)
            return etcd.RequestOp(request_delete_range=etcd.DeleteRangeRequest(key=key))
        return etcd.RequestOp(request_put=make_put_request(row, self.keys.cipher))

    def _decode_row(self, entry: etcd.KeyValue) -> Row:
        kind, object_id = keys.parse_object_key(entry.key)
        version, ciphertext = keys.unpack_value(entry.value)
        row = Row(kind, object_id, version, None)
        try:
            return row._replace(data=self.keys.cipher.decrypt(ciphertext, row.associated_data))
        except DecryptionError as error:
            raise self._decryption_error(row, error) from error

    def _decryption_error(self, row: Row, error: DecryptionError) -> CorruptStateError:
        if error.wrong_key:
            return CorruptStateError(
                f"{self.location} is encrypted with another data key than the one in "
                f"{self.keys.cipher.key_path}: this node's state is out of date or belongs to "
                "another cluster"
            )
        return corrupt_store_error(self.location, f"{row.kind} {row.id}: {error}")

    def _group_events(self, events: Sequence[Any]) -> list[tuple[Change | None, int]]:
        """Group watch events into (change, revision) pairs, one for each transaction.

        etcd never splits a transaction across responses. The change is None if the transaction only
        updates the key record or re-encrypts objects.
        """
        changes: list[tuple[Change | None, int]] = []
        rows: list[Row] = []
        for event in events:
            if event.kv.key == keys.VERSION:
                changes.append((Change(int(event.kv.value), rows), event.kv.mod_revision))
                rows = []
            elif event.kv.key in {keys.DATA_KEYS, keys.REENCRYPTED}:
                if event.kv.key == keys.DATA_KEYS:
                    self.keys.follow(event.kv)
                changes.append((None, event.kv.mod_revision))
                rows = []
            elif event.type == etcd.Event.DELETE:
                rows.append(Row(*keys.parse_object_key(event.kv.key), 0, None))
            else:
                rows.append(self._decode_row(event.kv))
        if rows:
            raise SwarmError(
                f"{self.location} has changes that belong to no transaction: does another program"
                " write to it?"
            )
        return changes
