"""The data keys that the managers share: the record of them in etcd, and this manager's sealer."""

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

_PAGE: Final = 100
_MOST_BYTES: Final = 1 << 20  # of one transaction; a single row may have more
_EQUAL: Final = etcd.Compare.EQUAL


class SharedKeys:
    """`record` is the newest that this manager knows of; None before the first leader."""

    def __init__(self, client: EtcdClient, lease: EtcdLease, sealer: RecordCipher) -> None:
        self.cipher = sealer
        self.record: KeyRecord | None = None
        self._client = client
        self._lease = lease
        self._revision = 0  # etcd's, of the record
        self._followed = 0

    def update_record(self, found: Any | None) -> None:
        """The key of etcd's is that now, or was: only a newer one counts."""
        if found is not None and found.mod_revision > self._revision:
            self.record, self._revision = KeyRecord.from_bytes(found.value), found.mod_revision

    def follow(self, found: Any) -> None:
        """Like `take`, for a record that was reached after reading everything written before it."""
        self.update_record(found)
        self._followed = max(self._followed, found.mod_revision)

    @property
    def is_caught_up(self) -> bool:
        """Whether everything written before the record has been read."""
        return self._followed >= self._revision

    def set_cipher(self, sealer: RecordCipher) -> None:
        """This manager has other keys from here on: no value may be under one that it lacks."""
        self.cipher = sealer
        self.select_active_key()

    @property
    def uses_active_key(self) -> bool:
        return self.record is None or self.cipher.is_active_key(self.record.seals)

    def select_active_key(self) -> None:
        """Seal as the record says; a write that is under way must not be sealed otherwise."""
        if self.record is None:
            return
        try:
            self.cipher.activate_key(self.record.seals)
        except KeyError as error:
            raise CorruptStateError(
                f"the data key that the managers use is missing in {self.cipher.key_path}: "
                "put back a copy of that file, or have this manager leave and join again"
            ) from error

    # What the leader does.

    async def read(self) -> None:
        """Take the record as it is now, whoever wrote it; raises UnavailableError."""
        found, _ = await self._client.get(keys.DATA_KEYS)
        self.update_record(found)

    async def write(self, record: KeyRecord) -> None:
        """In the place of the one that was read last; raises UnavailableError, then read again."""
        was = self.record.to_bytes() if self.record is not None else None
        before = etcd.Compare(result=_EQUAL, key=keys.DATA_KEYS)
        if was is None:
            before.target, before.create_revision = etcd.Compare.CREATE, 0
        else:
            before.target, before.value = etcd.Compare.VALUE, was
        put = etcd.PutRequest(key=keys.DATA_KEYS, value=record.to_bytes())
        self._revision = await self._carry_out([before], [put])
        self.record = record

    async def get_member_keys(self) -> Mapping[int, frozenset[str]]:
        """Which keys each member has said that it holds, by etcd's number."""
        answer = await self._client.get_page(keys.MEMBER_KEYS, keys.MEMBER_KEYS, 0, 1_000)
        return {
            int(one.key.removeprefix(keys.MEMBER_KEYS), 16): frozenset(json.loads(one.value))
            for one in answer.kvs
        }

    async def publish_member_keys(self, member: int, ids: Sequence[str]) -> None:
        """Record that the member has these keys on its disk."""
        put = etcd.PutRequest(key=keys.member_key(member), value=json.dumps(list(ids)).encode())
        await self._client.txn(etcd.TxnRequest(success=[etcd.RequestOp(request_put=put)]))

    async def reencrypt_page(self, start: bytes) -> tuple[bytes, int]:
        """Seal anew what is not under the key in use, of some objects from that key of etcd's on.

        Returns where to go on, empty at the end, and how many were not. One that was written
        meanwhile is left, as it is under that key now: it has all of these be looked at again.
        """
        answer = await self._client.get_page(keys.OBJECTS, start, 0, _PAGE)
        old = [
            one for one in answer.kvs if not self.cipher.is_current(keys.unpack_value(one.value)[1])
        ]
        found = len(old)
        while old:
            some = [old.pop()]
            while old and sum(len(one.value) for one in some) < _MOST_BYTES:
                some.append(old.pop())
            await self._reseal(some)
        return (answer.kvs[-1].key + b"\0" if answer.more else b""), found

    async def _reseal(self, found: Sequence[Any]) -> None:
        unchanged = [
            etcd.Compare(
                result=_EQUAL,
                target=etcd.Compare.MOD,
                key=one.key,
                mod_revision=one.mod_revision,
            )
            for one in found
        ]
        puts = [etcd.PutRequest(key=one.key, value=self._resealed(one)) for one in found]
        puts.append(etcd.PutRequest(key=keys.REENCRYPTED, value=b""))  # the last: so followers know
        await self._carry_out(unchanged, puts, strict=False)

    def _resealed(self, found: Any) -> bytes:
        version, sealed = keys.unpack_value(found.value)
        bound = Row(*keys.parse_object_key(found.key), version, None).associated_data
        return keys.pack_value(
            version, self.cipher.encrypt(self.cipher.decrypt(sealed, bound), bound)
        )

    async def _carry_out(
        self,
        conditions: Sequence[etcd.Compare],
        puts: Sequence[etcd.PutRequest],
        *,
        strict: bool = True,
    ) -> int:
        """While this manager leads; etcd's revision then.

        Raises UnavailableError where it does not, or the conditions do not hold.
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
        answer = await self._client.txn(request)
        if strict and not answer.succeeded:
            raise UnavailableError("another manager leads now and manages the data keys")
        return int(answer.header.revision)
