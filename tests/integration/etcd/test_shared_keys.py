"""Tests for data key rotation on a real etcd cluster."""

import asyncio
import random
from pathlib import Path

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.security.encryption import RecordCipher, key_id
from swarmd.store import Deleted, Select, Store, Updated
from swarmd.store.etcd import EtcdBackend, EtcdClient, EtcdLease, keys
from swarmd.store.etcd.key_record import KeyRecord
from tests.integration.etcd.stores import create, names, relabel, run_follower, wait_for
from tests.support.servers.etcd import Member, Quorum

# ruff: noqa: SIM117 - nested blocks show the lifetime of each manager
pytestmark = pytest.mark.timeout(120)
OLD, NEW = b"k" * 32, b"n" * 32
FIRST = KeyRecord((key_id(OLD),), key_id(OLD), exposed=True)


def make_store(member: Member, *data_keys: bytes) -> tuple[Store, EtcdBackend]:
    clock, rng = SystemClock(), random.Random(0)
    client = EtcdClient(member.socket)
    lease = EtcdLease(client, member.name, 2, clock, rng)
    cipher = RecordCipher(data_keys[-1], Path("swarm-node.key"), data_keys[:-1])
    backend = EtcdBackend(client, lease, cipher, clock, rng)
    return Store(backend, clock), backend


async def reencrypt_all(backend: EtcdBackend) -> int:
    total, start = 0, keys.OBJECTS
    while start:
        start, count = await backend.keys.reencrypt_page(start)
        total += count
    return total


async def test_reencryption_during_writes_and_replication(quorum: Quorum):
    store, backend = make_store(quorum.members[0], OLD, NEW)
    follower, follower_backend = make_store(quorum.members[1], OLD, NEW)
    async with store, follower:
        async with store.lead():
            await backend.keys.read()
            await backend.keys.write(FIRST)
            backend.keys.select_active_key()
            await store.batch([create(f"n{number}") for number in range(250)])
            async with run_follower(follower), follower.watch(Select(api.Config)) as watcher:
                await wait_for(follower, store.version)
                await backend.keys.write(FIRST.start_rotation(key_id(NEW)).activate_newest())
                backend.keys.select_active_key()
                changes = [relabel(f"n{number}", "1") for number in range(20)]
                writing = asyncio.gather(*map(store.update, changes))
                await reencrypt_all(backend)
                await writing
                while await reencrypt_all(backend):
                    pass
                await backend.keys.write(backend.keys.record.finish_rotation())
                async with asyncio.timeout(60):
                    while follower_backend.keys.record != backend.keys.record:  # noqa: ASYNC110
                        await asyncio.sleep(0.02)
                await wait_for(follower, store.version)
                received = [event async for events in drain(watcher) for event in events]
            changed = [event for event in received if isinstance(event, Updated | Deleted)]
            assert 20 == len(changed)
            assert names(store) == names(follower)
    reader, _ = make_store(quorum.members[2], NEW)
    async with reader:
        assert names(store) == names(reader)


async def drain(watcher):
    while True:
        try:
            async with asyncio.timeout(0.3):
                yield await watcher.next()
        except TimeoutError:
            return


async def test_new_leader_uses_active_key_from_record(quorum: Quorum):
    first_store, first = make_store(quorum.members[0], OLD, NEW)
    second_store, second = make_store(quorum.members[1], OLD, NEW)
    async with first_store, second_store:
        async with first_store.lead():
            await first.keys.read()
            await first.keys.write(FIRST.start_rotation(key_id(NEW)))
        async with second_store.lead():
            assert second.keys.cipher.is_active_key(key_id(OLD))
            await second.keys.write(FIRST.start_rotation(key_id(NEW)).activate_newest())
            with pytest.raises(Exception, match="another manager is the leader"):
                await first.keys.write(FIRST)
        async with first_store.lead():
            assert first.keys.cipher.is_active_key(key_id(NEW))
            await first_store.update(create("a"))
    reader, _ = make_store(quorum.members[2], NEW)
    async with reader:
        assert ["a"] == names(reader)
