"""Tests for key file encryption and its crash recovery."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.config import NodeConfig
from swarmd.errors import UnavailableError
from swarmd.security import data_key, key_file, unlock_key
from swarmd.security.identity import MANAGER
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import store_helpers
from workers.manager.membership.startup.autolock import Autolock
from workers.manager.membership.startup.bootstrap import bootstrap
from workers.manager.membership.startup.encrypted_store import open_backend

KEY, OTHER = b"k" * 32, b"o" * 32
CONFIG = NodeConfig(hostname="h")


class Killed(BaseException):
    """A simulated crash."""


class Manager:
    """A manager's store and key file, which persist across simulated restarts."""

    def __init__(self, directory: Path) -> None:
        self.state_dir = StateDir(directory)
        self.state_dir.make()
        self.path = self.state_dir.node_key
        self.clock = FakeClock()
        self.reported_keys: list[bytes] = []
        self.exposed = asyncio.Event()

    def create_autolock(self, store: Store, backend: SqliteBackend) -> Autolock:
        return Autolock(
            store,
            self.path,
            reencrypt=backend.reencrypt,
            on_change=self.reported_keys.append,
            on_key_exposed=self.exposed.set,
            clock=self.clock,
            rng=Random(1),
        )

    async def run_once(self, key: bytes | None = None, reencrypt=None) -> api.StoreSnapshot:
        """Start the manager, optionally set the unlock key, and apply the autolock setting."""
        backend = await open_backend(self.state_dir)
        async with Store(backend, self.clock) as store:
            await bootstrap(store, self.state_dir, CONFIG, self.clock, Random(1))
            if key is not None:
                await store.update(lambda tx: _set_key(tx, key))
            autolock = self.create_autolock(store, backend)
            autolock._reencrypt = reencrypt or autolock._reencrypt
            await autolock.reconcile()
            return store_helpers.dump_store(store)


def _set_key(tx, key: bytes) -> None:
    cluster = tx.clusters.copy(tx.clusters.find()[0].id)
    cluster.spec.encryption_config.auto_lock_managers = bool(key)
    del cluster.unlock_keys[:]
    if key:
        cluster.unlock_keys.add(subsystem=MANAGER, key=key)
    tx.clusters.update(cluster)


@pytest.fixture
def manager(tmp_path):
    return Manager(tmp_path)


async def test_enabling_autolock_encrypts_key_file_and_rotates_data_key(manager):
    await manager.run_once()
    before = data_key.ensure_data_keys(manager.path)
    snapshot = await manager.run_once(KEY)
    assert key_file.is_encrypted(manager.path)
    assert [KEY] == manager.reported_keys
    assert manager.exposed.is_set()
    after = data_key.ensure_data_keys(manager.path)
    assert after.current != before.current
    assert not after.pending
    assert snapshot.clusters == (await manager.run_once()).clusters
    unlock_key.cache(manager.path, OTHER)
    with pytest.raises(key_file.LockedError):
        await open_backend(manager.state_dir)


async def test_unchanged_key_is_not_reported_again(manager):
    await manager.run_once()
    await manager.run_once(KEY)
    before = manager.path.read_bytes()
    await manager.run_once()
    assert ([KEY], before) == (manager.reported_keys, manager.path.read_bytes())


async def test_unlock_key_rotation_keeps_data_key(manager):
    await manager.run_once(KEY)
    keys = data_key.ensure_data_keys(manager.path)
    await manager.run_once(OTHER)
    assert ([KEY, OTHER], keys) == (manager.reported_keys, data_key.ensure_data_keys(manager.path))
    await manager.run_once(b"")
    assert not key_file.is_encrypted(manager.path)
    assert [KEY, OTHER, b""] == manager.reported_keys


async def test_crash_before_reencryption_is_recovered(manager):
    async def kill(_: object) -> None:
        raise Killed

    with pytest.raises(Killed):
        await manager.run_once(KEY, reencrypt=kill)
    pending = data_key.ensure_data_keys(manager.path).pending
    assert pending
    await manager.run_once()
    assert data_key.DataKeys(pending) == data_key.ensure_data_keys(manager.path)


async def test_crash_after_reencryption_is_recovered(manager, monkeypatch):
    def kill(_: object) -> None:
        raise Killed

    monkeypatch.setattr(data_key, "finish_rotation", kill)
    with pytest.raises(Killed):
        await manager.run_once(KEY)
    monkeypatch.undo()
    pending = data_key.ensure_data_keys(manager.path).pending
    await manager.run_once()
    assert data_key.DataKeys(pending) == data_key.ensure_data_keys(manager.path)


async def test_reencryption_is_retried_after_full_disk(manager):
    backend = await open_backend(manager.state_dir)
    async with Store(backend, manager.clock) as store:
        await bootstrap(store, manager.state_dir, CONFIG, manager.clock, Random(1))
        await store.update(lambda tx: _set_key(tx, KEY))
        autolock = manager.create_autolock(store, backend)
        failures = iter([UnavailableError("the disk is full")])

        async def reencrypt(cipher) -> None:
            for error in failures:
                raise error
            await backend.reencrypt(cipher)

        autolock._reencrypt = reencrypt
        running = asyncio.create_task(autolock.run())
        await manager.clock.wait_sleepers()
        assert not manager.exposed.is_set()
        manager.clock.advance(seconds=60.0)
        async with asyncio.timeout(60):
            await manager.exposed.wait()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_lost_key_file_error_names_both_files(manager):
    await manager.run_once()
    manager.path.unlink()
    with pytest.raises(Exception, match=r"node\.key .*missing.* the key of .*swarm\.db"):
        await manager.run_once()
    assert not manager.path.exists()
