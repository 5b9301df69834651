"""Distributes the managers' data key, and rotates it.

The key encrypts every value in etcd, and each manager's key file holds it. Until the cluster is
locked those files are in the clear, and so is the key. So once it is locked, the leader makes a new
key and sends it to each member, the way a joining manager gets it. It is used when all members have
it on disk (swarmd.store.etcd.key_record); the rotation waits for a member that is away.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.security import data_key, key_file
from swarmd.security.encryption import KEY_BYTES, key_id
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.etcd import keys as layout
from swarmd.store.etcd.key_record import KeyRecord, Step, next_step
from swarmd.store.etcd.shared_keys import SharedKeys
from swarmd.store.quota import QuotaLevel
from workers.manager.quorum.members import Membership
from workers.manager.startup.autolock import manager_key

log = get_logger(__name__)
_LOOK_SECONDS: Final = 1.0
_PAUSE_SECONDS: Final = 0.02  # between batches of re-encryption, so that other writes get through
Fetch = Callable[[], Awaitable[Sequence[bytes]]]


class DataKeySync:
    """On every manager: its key file has the keys of the record, and etcd knows that it has.

    `fetch` asks the leader for its own.
    """

    def __init__(
        self,
        store: Store,
        keys: SharedKeys,
        client: EtcdClient,
        path: Path,
        *,
        fetch: Fetch,
        clock: Clock,
    ) -> None:
        self._store = store
        self._keys = keys
        self._client = client
        self._path = path
        self._fetch = fetch
        self._clock = clock
        self._said: tuple[str, ...] = ()

    async def run(self) -> None:
        while True:
            try:
                await self._look()
            except (SwarmError, OSError) as error:
                log.warning(
                    "cannot update this manager's data keys yet", extra=fields(reason=error)
                )
            await self._clock.sleep(_LOOK_SECONDS)

    async def _look(self) -> None:
        record = self._keys.record
        if record is None or self._said == record.ids:
            return
        have = index_by_id((await asyncio.to_thread(data_key.ensure_data_keys, self._path)).all)
        if tuple(have) != record.ids:
            if not set(record.ids) <= set(have) and await self._may_have(record):
                have |= index_by_id(await self._fetch())
            dropped = set(have) - set(record.ids)
            if not set(record.ids) <= set(have) or (dropped and not self._may_drop()):
                return
            await self._keep([have[one] for one in record.ids])
        await self._say(record)

    async def _may_have(self, record: KeyRecord) -> bool:
        """What is to be secret comes into no file that is not locked; the leader asks nobody."""
        sealed = await asyncio.to_thread(key_file.get_unlock_key, self._path)
        return not self._store.is_writable and bool(sealed or not record.is_distributing)

    def _may_drop(self) -> bool:
        """What this manager has still to read may be under any key that it has."""
        return self._store.is_writable or self._keys.is_caught_up

    async def _keep(self, keys: Sequence[bytes]) -> None:
        adopted = await asyncio.to_thread(data_key.replace_keys, self._path, keys)
        self._keys.set_cipher(adopted.make_cipher(self._path))

    async def _say(self, record: KeyRecord) -> None:
        status = await self._client.status()
        await self._keys.publish_member_keys(status.header.member_id, record.ids)
        self._said = record.ids


class DataKeyRotation:
    """The leader's component: takes each step that is due."""

    def __init__(
        self, store: Store, keys: SharedKeys, membership: Membership, path: Path, clock: Clock
    ) -> None:
        self._store = store
        self._keys = keys
        self._membership = membership
        self._path = path
        self._clock = clock
        self._awaited: set[str] = set()
        self._sure = False  # what etcd has as the record, which nobody else writes

    async def run(self) -> None:
        while True:
            try:
                await self._look()
            except (SwarmError, OSError) as error:
                self._sure = False
                log.warning("cannot rotate the data key yet", extra=fields(reason=error))
            await self._clock.sleep(_LOOK_SECONDS)

    async def _look(self) -> None:
        if not self._sure:
            await self._keys.read()
            self._sure = True
        if self._is_quiet():
            return
        own = index_by_id((await asyncio.to_thread(data_key.ensure_data_keys, self._path)).all)
        locked = self._is_locked() and bool(
            await asyncio.to_thread(key_file.get_unlock_key, self._path)
        )
        record = self._keys.record
        if record is None:  # all is under one key; with two, a move was cut short by the end
            ids = tuple(own)
            await self._keys.write(KeyRecord(ids, ids[-1], exposed=not locked))
            return
        await self._align()
        held = await self._held() if record.is_distributing else {}
        step = next_step(record, own, held, locked=locked)
        if step is Step.MARK_EXPOSED:
            await self._keys.write(record.mark_exposed())
        elif step is Step.DISTRIBUTE:
            await self._hand_out(record, own)
        elif step is Step.ABORT:
            await self._keys.write(record.abort_rotation())
        elif step is Step.ACTIVATE:
            await self._keys.write(record.activate_newest())
            await self._align()
            log.info("every manager has the new data key: encrypting the store with it")
        elif step is Step.REENCRYPT:
            await self._reseal(record)

    def _is_quiet(self) -> bool:
        """There is one key, and it is as secret as the cluster asks for."""
        record = self._keys.record
        one = record is not None and len(record.ids) == 1 and self._keys.uses_active_key
        return one and record is not None and record.exposed != self._is_locked()

    def _is_locked(self) -> bool:
        return any(manager_key(one) for one in self._store.view().clusters.find())

    async def _align(self) -> None:
        """Switch to the record's key while no write is under way."""
        if not self._keys.uses_active_key:
            async with self._store.pause_writes():
                self._keys.select_active_key()

    async def _held(self) -> Mapping[int, frozenset[str]]:
        """The keys that each member holds; logs once which members still lack the new one."""
        known = await self._keys.get_member_keys()
        members = await self._membership.members()
        held = {one.member_id: known.get(one.member_id, frozenset()) for one in members.values()}
        record = self._keys.record
        assert record is not None
        awaited = {
            name for name, one in members.items() if record.newest not in held[one.member_id]
        }
        if awaited and awaited != self._awaited:
            log.info(
                "distributing a new data key to the managers", extra=fields(lack=sorted(awaited))
            )
        self._awaited = awaited
        return held

    async def _hand_out(self, record: KeyRecord, own: Mapping[str, bytes]) -> None:
        """The record first: a key in the file that no record names is dropped."""
        made = os.urandom(KEY_BYTES)
        if record.seals not in own or key_id(made) in own:
            return
        await self._keys.write(record.start_rotation(key_id(made)))
        keys = [own[record.seals], made]
        adopted = await asyncio.to_thread(data_key.replace_keys, self._path, keys)
        self._keys.set_cipher(adopted.make_cipher(self._path))

    async def _reseal(self, record: KeyRecord) -> None:
        """One look at every object; when all of them are under the new key the old one goes."""
        found, start = 0, layout.OBJECTS
        while start:
            # Re-encrypted values need extra room until etcd is compacted.
            if self._store.quota_usage.level is not QuotaLevel.OK:
                return
            start, count = await self._keys.reencrypt_page(start)
            found += count
            await self._clock.sleep(_PAUSE_SECONDS)
        if found:
            log.info("encrypted the store again", extra=fields(objects=found))
        else:
            await self._keys.write(record.finish_rotation())
            log.info("data key rotation finished: removing the old key")


def index_by_id(keys: Sequence[bytes]) -> dict[str, bytes]:
    """In their order."""
    return {key_id(one): one for one in keys}
