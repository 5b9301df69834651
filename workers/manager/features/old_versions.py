"""Removal of unused secret and config versions.

The first version, whose name users refer to, and the latest version are always kept. So is any
version that a service or stack could roll back to. History that belongs to no service or stack is
deleted first, so that it retains nothing.
"""

from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Any, Final

from swarmd.api import tasks, times
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.labels import VERSION_OF
from swarmd.rules.releases.payload_versions import base_name, version_number
from swarmd.store import ReadTx, Store, WriteTx, by
from workers.manager.common.guard import Guard
from workers.manager.common.history import retention

log = get_logger(__name__)
POLL_SECONDS: Final = 600.0
MIN_AGE_SECONDS: Final = 3600.0
_BATCH_SIZE: Final = 100
_KINDS: Final = ("secret", "config")


class VersionCollector:
    """The leader component that periodically deletes unused versions."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._guard = Guard("VersionCollector", store)

    async def run(self) -> None:
        """Collect unused versions until cancelled."""
        while True:
            await self._clock.sleep(POLL_SECONDS * self._rng.uniform(0.9, 1.1))
            with self._guard:
                await self._collect_history()
            for kind in _KINDS:
                with self._guard:
                    await self._collect(kind)

    async def _collect_history(self) -> None:
        tx, before = self._store.view(), self._clock.now() - MIN_AGE_SECONDS
        try:
            if len(tx.revisions) or len(tx.stack_histories):
                await self._store.update(partial(retention.delete_orphans, before=before))
        except SwarmError as error:
            log.warning("failed to remove unused revisions", extra=fields(reason=error))

    async def _collect(self, kind: str) -> None:
        now = self._clock.now()
        ids = [version.id for version in find_unused(self._store.view(), kind, now)]
        for start in range(0, len(ids), _BATCH_SIZE):
            batch = set(ids[start : start + _BATCH_SIZE])
            try:
                names = await self._store.update(
                    partial(_delete_unused, kind=kind, ids=batch, now=now)
                )
            except SwarmError as error:
                log.warning(
                    "failed to remove unused versions", extra=fields(kind=kind, reason=error)
                )
                return
            if names:
                log.info("removed unused versions", extra=fields(**{kind: ", ".join(names)}))


def find_unused(tx: ReadTx, kind: str, now: float) -> list[Any]:
    """Return the secret or config versions that can be deleted."""
    table: Any = getattr(tx, f"{kind}s")
    newest: dict[str, int] = {}
    for version in table.find():
        newest[base_name(version)] = max(newest.get(base_name(version), 0), version_number(version))
    old = [
        version
        for version in table.find()
        if VERSION_OF in version.spec.annotations.labels
        and version_number(version) < newest[base_name(version)]
        and now - times.seconds(version.meta.created_at) > MIN_AGE_SECONDS
    ]
    referenced = set(_service_references(tx, kind)) if old else set()
    users = by.referenced_secret if kind == "secret" else by.referenced_config
    return [
        version
        for version in old
        if version.id not in referenced
        and all(map(tasks.is_terminal, tx.tasks.find(users(version.id))))
    ]


def _service_references(tx: ReadTx, kind: str) -> Iterator[str]:
    """Yield the IDs used by every spec that a service has or can be rolled back to."""
    for spec in retention.retained_specs(tx):
        for reference in getattr(spec.task.container, f"{kind}s"):
            yield getattr(reference, f"{kind}_id")


def _delete_unused(tx: WriteTx, kind: str, ids: set[str], now: float) -> list[str]:
    """Delete those versions that are still unused, and return their names."""
    unused = [version for version in find_unused(tx, kind, now) if version.id in ids]
    for version in unused:
        getattr(tx, f"{kind}s").delete(version.id)
    return [version.spec.annotations.name for version in unused]
