"""Encryption of the manager's key file according to the cluster's autolock setting.

    autolock enabled     encrypt the key file, then re-encrypt the store with a new data key,
                         because the old one was stored in plaintext
    unlock key rotated   re-encrypt the key file
    autolock disabled    decrypt the key file

Each unlock key is sent to the parent, because the agent and any restarted manager process also read
the file. The file records pending steps, so they are completed after a crash.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.security import data_key, key_file, unlock_key
from swarmd.security.encryption import RecordCipher
from swarmd.security.identity import MANAGER
from swarmd.store import Select, Store, WatchOverflowError, get_cluster

log = get_logger(__name__)


def manager_key(cluster: api.Cluster) -> bytes:
    """Return the managers' unlock key, which is empty if autolock is disabled."""
    keys = [key.key for key in cluster.unlock_keys if key.subsystem == MANAGER]
    return keys[0] if keys and cluster.spec.encryption_config.auto_lock_managers else b""


class Autolock:
    """A component that applies the autolock setting to the local key file.

    `reencrypt` re-encrypts the store, and is None if the data key is shared between managers.
    `on_change` receives each new unlock key. `on_key_exposed` is called if the node key must be
    replaced because it was stored in plaintext.
    """

    def __init__(
        self,
        store: Store,
        path: Path,
        *,
        reencrypt: Callable[[RecordCipher], Awaitable[None]] | None,
        on_change: Callable[[bytes], None],
        on_key_exposed: Callable[[], None],
        clock: Clock,
        rng: Random,
    ) -> None:
        self._store = store
        self._path = path
        self._reencrypt = reencrypt
        self._on_change = on_change
        self._on_key_exposed = on_key_exposed
        self._clock = clock
        self._backoff = Backoff(0.5, 30.0, rng)

    async def reconcile(self) -> None:
        """Apply the current setting. Raises SwarmError or OSError."""
        # The keys must not change while a migration is reading the store.
        guard = contextlib.nullcontext() if self._reencrypt is None else self._store.pause_writes()
        async with guard:
            cluster = get_cluster(self._store.view())
            if cluster is not None:
                await self._apply(manager_key(cluster), cluster.meta.version.index)

    async def run(self) -> None:
        """Follow the cluster object until cancelled."""
        while True:
            try:
                await self._follow()
            except WatchOverflowError:
                continue
            except (SwarmError, OSError) as error:
                delay = self._backoff.next()
                details = fields(reason=error, retry_seconds=round(delay, 1))
                log.warning("failed to update the key file encryption; retrying", extra=details)
                await self._clock.sleep(delay)

    async def _follow(self) -> None:
        async with self._store.watch(Select(api.Cluster)) as watcher:
            while True:
                await self.reconcile()
                self._backoff.reset()
                await watcher.next()

    async def _apply(self, key: bytes, version: int) -> None:
        previous_key = await asyncio.to_thread(key_file.get_unlock_key, self._path)
        replaceable = self._reencrypt is not None
        keys = await asyncio.to_thread(
            data_key.set_unlock_key, self._path, key, version, rotate=replaceable
        )
        if key != previous_key:
            log.info("encrypted the key file" if key else "decrypted the key file")
            self._on_change(unlock_key.get_cached(self._path))
            if key and not previous_key and not replaceable:
                self._on_key_exposed()
        if keys.pending and self._reencrypt is not None:
            await self._reencrypt(keys.make_cipher(self._path))
            await asyncio.to_thread(data_key.finish_rotation, self._path)
            log.info("re-encrypted the store with a new data key")
            self._on_key_exposed()
