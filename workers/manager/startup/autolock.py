"""Keeps this manager's key file sealed as the cluster says: under its unlock key, or not at all.

    unlocked ─▶ locked        seal the file; then the store under a new data key, as the old one
                              lay on the disk in the clear
    locked ─▶ another key     seal the file again
    locked ─▶ unlocked        the file in the clear

The parent hears of each unlock key, since the agent reads the file too, and so does the worker that
comes after one that crashed. A crash between two steps leaves a file that says what is to be done.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

from swarmd import api
from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.security import data_key, key_file, unlock_key
from swarmd.security.encryption import RecordCipher
from swarmd.security.identity import MANAGER
from swarmd.store import Select, Store, WatchOverflowError, get_cluster

log = get_logger(__name__)


def manager_key(cluster: api.Cluster) -> bytes:
    """The unlock key of the cluster's managers; empty where they are not locked."""
    found = [key.key for key in cluster.unlock_keys if key.subsystem == MANAGER]
    return found[0] if found and cluster.spec.encryption_config.auto_lock_managers else b""


class Autolock:
    """`reseal` puts the store under other data keys, None where it stays under the one that the
    managers share; `changed` is told the new unlock key;
    `exposed` is called when a node key that lay in the clear should be replaced.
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
        self._reseal = reencrypt
        self._changed = on_change
        self._exposed = on_key_exposed
        self._clock = clock
        self._backoff = Backoff(0.5, 30.0, rng)

    async def reconcile(self) -> None:
        """Do now what is to be done; raises SwarmError or OSError."""
        # A store that moves elsewhere is read under the keys of one moment.
        still = contextlib.nullcontext() if self._reseal is None else self._store.pause_writes()
        async with still:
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
                log.warning("cannot seal or unseal the key file yet", extra=details)
                await self._clock.sleep(delay)

    async def _follow(self) -> None:
        async with self._store.watch(Select(api.Cluster)) as watcher:
            while True:
                await self.reconcile()
                self._backoff.reset()
                await watcher.next()

    async def _apply(self, key: bytes, version: int) -> None:
        was = await asyncio.to_thread(key_file.get_unlock_key, self._path)
        replaceable = self._reseal is not None
        keys = await asyncio.to_thread(
            data_key.set_unlock_key, self._path, key, version, rotate=replaceable
        )
        if key != was:
            log.info("sealed the key file" if key else "the key file is no longer sealed")
            self._changed(unlock_key.get_cached(self._path))
            if key and not was and not replaceable:
                self._exposed()
        if keys.pending and self._reseal is not None:
            await self._reseal(keys.make_cipher(self._path))
            await asyncio.to_thread(data_key.finish_rotation, self._path)
            log.info("sealed the store under a new data key")
            self._exposed()
