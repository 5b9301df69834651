"""Keep this manager's cipher in sync with the key record in etcd, and re-encrypt objects."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.errors import CorruptStateError, UnavailableError
from swarmd.security.encryption import RecordCipher
from swarmd.store.backend import Row
from swarmd.store.etcd import keys
from swarmd.store.etcd.client import EtcdClient
from swarmd.store.etcd.key_record import KeyRecord
from swarmd.store.etcd.lease import EtcdLease

_PAGE_ROWS: Final = 100
_MAX_BATCH_BYTES: Final = 1 << 20  # a single row can exceed this
_EQUAL: Final = etcd.Compare.EQUAL


class SharedKeys:
    """The shared data keys. `record` is the latest record seen, or None before there is one."""

    def __init__(self, client: EtcdClient, lease: EtcdLease, cipher: RecordCipher) -> None:
        self.cipher = cipher
        self.record: KeyRecord | None = None
        self._client = client
        self._lease = lease
        self._revision = 0  # the etcd revision of `record`
        self._followed_revision = 0

    def update_record(self, entry: Any | None) -> None:
        """Adopt a record read from etcd if it is newer than the current one."""
        if entry is not None and entry.mod_revision > self._revision:
            self.record, self._revision = KeyRecord.from_bytes(entry.value), entry.mod_revision

    def follow(self, entry: Any) -> None:
        """Adopt a record that was reached after reading everything written before it."""
        self.update_record(entry)
        self._followed_revision = max(self._followed_revision, entry.mod_revision)

    @property
    def is_caught_up(self) -> bool:
        """Whether everything written before the record has been read."""
        return self._followed_revision >= self._revision

    def set_cipher(self, cipher: RecordCipher) -> None:
        """Replace the cipher. It must include every key that stored values use."""
        self.cipher = cipher
        self.select_active_key()

    @property
    def uses_active_key(self) -> bool:
        return self.record is None or self.cipher.is_active_key(self.record.seals)

    def select_active_key(self) -> None:
        """Encrypt with the record's active key. Do not switch keys during a write."""
        if self.record is None:
            return
        try:
            self.cipher.activate_key(self.record.seals)
        except KeyError as error:
            raise CorruptStateError(
                f"the managers' shared data key is missing in {self.cipher.key_path}: "
                "restore that file from a copy, or have this manager leave and join again"
            ) from error

    # Rotation.

    async def read(self) -> None:
        """Read the current record from etcd. Raises UnavailableError."""
        entry, _ = await self._client.get(keys.DATA_KEYS)
        self.update_record(entry)

    async def write(self, record: KeyRecord) -> None:
        """Replace the last record read. After an UnavailableError, call `read` again."""
        previous = self.record.to_bytes() if self.record is not None else None
        unchanged = etcd.Compare(result=_EQUAL, key=keys.DATA_KEYS)
        if previous is None:
            unchanged.target, unchanged.create_revision = etcd.Compare.CREATE, 0
        else:
            unchanged.target, unchanged.value = etcd.Compare.VALUE, previous
        put = etcd.PutRequest(key=keys.DATA_KEYS, value=record.to_bytes())
        self._revision = await self._write_as_leader([unchanged], [put])
        self.record = record

    async def get_member_keys(self) -> Mapping[int, frozenset[str]]:
        """Return the key IDs that each member has reported, by etcd member ID."""
        response = await self._client.get_page(keys.MEMBER_KEYS, keys.MEMBER_KEYS, 0, 1_000)
        return {
            int(entry.key.removeprefix(keys.MEMBER_KEYS), 16): frozenset(json.loads(entry.value))
            for entry in response.kvs
        }

    async def publish_member_keys(self, member: int, ids: Sequence[str]) -> None:
        """Record that the member has these keys on its disk."""
        put = etcd.PutRequest(key=keys.member_key(member), value=json.dumps(list(ids)).encode())
        await self._client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=put)]))

    async def reencrypt_page(self, start: bytes) -> tuple[bytes, int]:
        """Re-encrypt the objects that use an old key, in the page that begins at `start`.

        Return the start of the next page (empty after the last) and the number of such objects. A
        batch is skipped if one of its objects is written concurrently, so the caller must repeat
        the scan until it finds none.
        """
        response = await self._client.get_page(keys.OBJECTS, start, 0, _PAGE_ROWS)
        stale = [
            entry
            for entry in response.kvs
            if not self.cipher.is_current(keys.unpack_value(entry.value)[1])
        ]
        count = len(stale)
        while stale:
            batch = [stale.pop()]
            while stale and sum(len(entry.value) for entry in batch) < _MAX_BATCH_BYTES:
                batch.append(stale.pop())
            await self._reencrypt_batch(batch)
        return (response.kvs[-1].key + b"\0" if response.more else b""), count

    async def _reencrypt_batch(self, entries: Sequence[Any]) -> None:
        unchanged = [
            etcd.Compare(
                result=_EQUAL,
                target=etcd.Compare.MOD,
                key=entry.key,
                mod_revision=entry.mod_revision,
            )
            for entry in entries
        ]
        puts = [
            etcd.PutRequest(key=entry.key, value=self._reencrypt_value(entry)) for entry in entries
        ]
        puts.append(etcd.PutRequest(key=keys.REENCRYPTED, value=b""))  # followers expect this last
        await self._write_as_leader(unchanged, puts, strict=False)

    def _reencrypt_value(self, entry: Any) -> bytes:
        version, ciphertext = keys.unpack_value(entry.value)
        associated_data = Row(*keys.parse_object_key(entry.key), version, None).associated_data
        return keys.pack_value(
            version,
            self.cipher.encrypt(self.cipher.decrypt(ciphertext, associated_data), associated_data),
        )

    async def _write_as_leader(
        self,
        conditions: Sequence[etcd.Compare],
        puts: Sequence[etcd.PutRequest],
        *,
        strict: bool = True,
    ) -> int:
        """Write if this manager is the leader and the conditions hold. Return the revision.

        If `strict` is set, a failed check raises UnavailableError.
        """
        fence = etcd.Compare(
            result=_EQUAL,
            target=etcd.Compare.CREATE,
            key=keys.LEADER,
            create_revision=self._lease.fence,
        )
        request = etcd.TxnRequest(
            compare=[fence, *conditions],
            success=[etcd.RequestOp(request_put=put) for put in puts],
        )
        response = await self._client.txn(request)
        if strict and not response.succeeded:
            raise UnavailableError("cannot update the data keys: another manager is the leader")
        return int(response.header.revision)
