"""Creation and rotation of the keys that encrypt gossip and overlay network traffic.

Each subsystem gets a new key every twelve hours and keeps a ring of three, so agents that receive a
new key at different times can still communicate. Lamport times order the keys.
"""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Final

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import Store, WriteTx, get_cluster

log = get_logger(__name__)

SUBSYSTEMS: Final = ("networking:gossip", "networking:ipsec")
KEYRING_SIZE: Final = 3
KEY_BYTES: Final = 16
ROTATION_SECONDS: Final = 12 * 3600.0
_MIN_RETRY_SECONDS: Final = 1.0
_MAX_RETRY_SECONDS: Final = 60.0
_MAX_INITIAL_TIME: Final = 1 << 16


def initial_keys(rng: Random) -> list[api.EncryptionKey]:
    """Generate a full keyring for each subsystem, starting at a random Lamport time."""
    start = rng.randrange(_MAX_INITIAL_TIME)
    owners = [subsystem for subsystem in SUBSYSTEMS for _ in range(KEYRING_SIZE)]
    return [
        _generate_key(owner, start + offset, rng) for offset, owner in enumerate(owners, start=1)
    ]


def rotate(keys: Iterable[api.EncryptionKey], clock: int, rng: Random) -> list[api.EncryptionKey]:
    """Replace the oldest key of each subsystem. `clock` is the latest Lamport time so far."""
    rings = {subsystem: [k for k in keys if k.subsystem == subsystem] for subsystem in SUBSYSTEMS}
    rotated: list[api.EncryptionKey] = []
    for offset, (subsystem, ring) in enumerate(rings.items(), start=1):
        retained = sorted(ring, key=lambda key: key.lamport_time)[-(KEYRING_SIZE - 1) :]
        rotated += [*retained, _generate_key(subsystem, clock + offset, rng)]
    return rotated


def latest_lamport_time(keys: Sequence[api.EncryptionKey]) -> int:
    """Return the highest Lamport time, or 0 if there are no keys."""
    return max((key.lamport_time for key in keys), default=0)


class KeyManager:
    """The leader component that rotates the network keys."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng

    async def run(self) -> None:
        """Create the keys if needed, then rotate them until cancelled."""
        await self._write(self._initialize)
        while True:
            await self._clock.sleep(ROTATION_SECONDS)
            await self._write(self._rotate)
            log.info("rotated the network keys")

    async def _write(self, change: Callable[[WriteTx], None]) -> None:
        """Retry the change until it succeeds, so that a failure does not stop the manager."""
        backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, self._rng)
        while True:
            try:
                await self._store.update(change)
            except SwarmError as error:
                seconds = backoff.next()
                details = fields(reason=error, retry_seconds=seconds)
                log.warning("failed to store the network keys; retrying", extra=details)
                await self._clock.sleep(seconds)
            else:
                return

    def _initialize(self, tx: WriteTx) -> None:
        cluster = get_cluster(tx)
        if cluster is not None and not cluster.network_bootstrap_keys:
            self._store_keys(tx, cluster.id, initial_keys(self._rng))

    def _rotate(self, tx: WriteTx) -> None:
        cluster = get_cluster(tx)
        if cluster is not None:
            clock = max(
                cluster.encryption_key_lamport_clock,
                latest_lamport_time(cluster.network_bootstrap_keys),
            )
            keys = rotate(cluster.network_bootstrap_keys, clock, self._rng)
            self._store_keys(tx, cluster.id, keys)

    def _store_keys(self, tx: WriteTx, cluster_id: str, keys: list[api.EncryptionKey]) -> None:
        cluster = tx.clusters.copy(cluster_id)
        del cluster.network_bootstrap_keys[:]
        cluster.network_bootstrap_keys.extend(keys)
        cluster.encryption_key_lamport_clock = latest_lamport_time(keys)
        tx.clusters.update(cluster)


def _generate_key(subsystem: str, lamport_time: int, rng: Random) -> api.EncryptionKey:
    return api.EncryptionKey(
        subsystem=subsystem,
        algorithm=api.EncryptionKey.Algorithm.AES_128_GCM,
        key=rng.randbytes(KEY_BYTES),
        lamport_time=lamport_time,
    )
