"""Distribution and rotation of the managers' shared data key.

The data key encrypts every value in etcd and is stored in each manager's key file. Those files are
unencrypted until autolock is enabled, so the leader then generates a new key. Members fetch it with
the same call that a joining manager uses. The key becomes active once all members have saved it
(see swarmd.store.etcd.key_record), so an unreachable member delays the rotation.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.security import data_key, key_file
from swarmd.security.encryption import KEY_BYTES, key_id
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.etcd import keys as layout
from swarmd.store.etcd.key_record import KeyRecord, Step, next_step
from swarmd.store.etcd.shared_keys import SharedKeys
from swarmd.store.quota import QuotaLevel
from workers.manager.membership.quorum.members import Membership
from workers.manager.membership.startup.autolock import manager_key

log = get_logger(__name__)
_POLL_SECONDS: Final = 1.0
_PAUSE_SECONDS: Final = 0.02  # between batches of re-encryption, so that other writes get through
Fetch = Callable[[], Awaitable[Sequence[bytes]]]


class DataKeySync:
    """A component on every manager that saves the current data keys and confirms this in etcd.

    `fetch` requests the keys from the leader.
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
        self._published_ids: tuple[str, ...] = ()

    async def run(self) -> None:
        while True:
            try:
                await self._reconcile()
            except (SwarmError, OSError) as error:
                log.warning(
                    "failed to update this manager's data keys; retrying",
                    extra=fields(reason=error),
                )
            await self._clock.sleep(_POLL_SECONDS)

    async def _reconcile(self) -> None:
        record = self._keys.record
        if record is None or self._published_ids == record.ids:
            return
        local_keys = index_by_id(
            (await asyncio.to_thread(data_key.ensure_data_keys, self._path)).all
        )
        if tuple(local_keys) != record.ids:
            if not set(record.ids) <= set(local_keys) and await self._may_fetch(record):
                local_keys |= index_by_id(await self._fetch())
            dropped = set(local_keys) - set(record.ids)
            if not set(record.ids) <= set(local_keys) or (dropped and not self._may_drop()):
                return
            await self._save([local_keys[identifier] for identifier in record.ids])
        await self._publish(record)

    async def _may_fetch(self, record: KeyRecord) -> bool:
        """Return whether to fetch keys.

        Only followers fetch, and a new key is never written to an unencrypted key file.
        """
        unlock_key = await asyncio.to_thread(key_file.get_unlock_key, self._path)
        return not self._store.is_writable and bool(unlock_key or not record.is_distributing)

    def _may_drop(self) -> bool:
        """Return whether old keys can be dropped. Unread changes may still need them."""
        return self._store.is_writable or self._keys.is_caught_up

    async def _save(self, keys: Sequence[bytes]) -> None:
        adopted = await asyncio.to_thread(data_key.replace_keys, self._path, keys)
        self._keys.set_cipher(adopted.make_cipher(self._path))

    async def _publish(self, record: KeyRecord) -> None:
        status = await self._client.status()
        await self._keys.publish_member_keys(status.header.member_id, record.ids)
        self._published_ids = record.ids


class DataKeyRotation:
    """The leader component that rotates the data key step by step."""

    def __init__(
        self, store: Store, keys: SharedKeys, membership: Membership, path: Path, clock: Clock
    ) -> None:
        self._store = store
        self._keys = keys
        self._membership = membership
        self._path = path
        self._clock = clock
        self._missing: set[str] = set()
        self._record_loaded = False  # only the leader writes the record, so it can be cached

    async def run(self) -> None:
        while True:
            try:
                await self._reconcile()
            except (SwarmError, OSError) as error:
                self._record_loaded = False
                log.warning("failed to rotate the data key; retrying", extra=fields(reason=error))
            await self._clock.sleep(_POLL_SECONDS)

    async def _reconcile(self) -> None:
        if not self._record_loaded:
            await self._keys.read()
            self._record_loaded = True
        if self._is_up_to_date():
            return
        local_keys = index_by_id(
            (await asyncio.to_thread(data_key.ensure_data_keys, self._path)).all
        )
        locked = self._is_locked() and bool(
            await asyncio.to_thread(key_file.get_unlock_key, self._path)
        )
        record = self._keys.record
        # All data uses the last key. There are two only after an interrupted key change.
        if record is None:
            ids = tuple(local_keys)
            await self._keys.write(KeyRecord(ids, ids[-1], exposed=not locked))
            return
        await self._select_active_key()
        member_keys = await self._get_member_keys() if record.is_distributing else {}
        step = next_step(record, local_keys, member_keys, locked=locked)
        if step is Step.MARK_EXPOSED:
            await self._keys.write(record.mark_exposed())
        elif step is Step.DISTRIBUTE:
            await self._start_rotation(record, local_keys)
        elif step is Step.ABORT:
            await self._keys.write(record.abort_rotation())
        elif step is Step.ACTIVATE:
            await self._keys.write(record.activate_newest())
            await self._select_active_key()
            log.info("every manager has the new data key: encrypting the store with it")
        elif step is Step.REENCRYPT:
            await self._reencrypt(record)

    def _is_up_to_date(self) -> bool:
        """Return whether there is a single key whose exposure matches the autolock setting."""
        record = self._keys.record
        has_single_key = record is not None and len(record.ids) == 1 and self._keys.uses_active_key
        return has_single_key and record is not None and record.exposed != self._is_locked()

    def _is_locked(self) -> bool:
        return any(manager_key(cluster) for cluster in self._store.view().clusters.find())

    async def _select_active_key(self) -> None:
        """Switch to the active key while writes are paused."""
        if not self._keys.uses_active_key:
            async with self._store.pause_writes():
                self._keys.select_active_key()

    async def _get_member_keys(self) -> Mapping[int, frozenset[str]]:
        """Return each member's key IDs, and log which members still lack the new key."""
        known = await self._keys.get_member_keys()
        members = await self._membership.members()
        member_keys = {
            member.member_id: known.get(member.member_id, frozenset())
            for member in members.values()
        }
        record = self._keys.record
        assert record is not None
        missing = {
            name
            for name, member in members.items()
            if record.newest not in member_keys[member.member_id]
        }
        if missing and missing != self._missing:
            log.info(
                "distributing a new data key to the managers", extra=fields(lack=sorted(missing))
            )
        self._missing = missing
        return member_keys

    async def _start_rotation(self, record: KeyRecord, local_keys: Mapping[str, bytes]) -> None:
        """Generate a new key. The record is written first, because unlisted keys are dropped."""
        new_key = os.urandom(KEY_BYTES)
        if record.seals not in local_keys or key_id(new_key) in local_keys:
            return
        await self._keys.write(record.start_rotation(key_id(new_key)))
        keys = [local_keys[record.seals], new_key]
        adopted = await asyncio.to_thread(data_key.replace_keys, self._path, keys)
        self._keys.set_cipher(adopted.make_cipher(self._path))

    async def _reencrypt(self, record: KeyRecord) -> None:
        """Re-encrypt all objects, and retire the old key once a pass finds none that use it."""
        total, start = 0, layout.OBJECTS
        while start:
            # Re-encrypted values need extra space until etcd is compacted.
            if self._store.quota_usage.level is not QuotaLevel.OK:
                return
            start, count = await self._keys.reencrypt_page(start)
            total += count
            await self._clock.sleep(_PAUSE_SECONDS)
        if total:
            log.info("re-encrypted the store", extra=fields(objects=total))
        else:
            await self._keys.write(record.finish_rotation())
            log.info("data key rotation finished: removing the old key")


def index_by_id(keys: Sequence[bytes]) -> dict[str, bytes]:
    """Map key IDs to keys, preserving their order."""
    return {key_id(key): key for key in keys}
