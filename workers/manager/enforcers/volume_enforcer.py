"""Moves tasks off volumes that are drained; a paused volume's tasks stay."""

from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.clock import Clock
from swarmd.logs import fields, get_logger
from swarmd.store import ReadTx, Select, Store, Updated, Watcher, by
from workers.manager.enforcers.rejections import Rejections, should_run

log = get_logger(__name__)
MESSAGE: Final = "task rejected by volume enforcer"
REASON: Final = "attached to volume which is being drained"


class VolumeEnforcer:
    """Rejects the tasks of each volume that is drained."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._rejections = Rejections(store, clock, rng, message=MESSAGE, reason=REASON)

    async def run(self) -> None:
        """Keep drained volumes free of tasks, until cancelled."""
        # A task may be given its volume at the moment when that is drained.
        tasks = Select(api.Task, {Updated}, _was_attached)
        await self._store.follow(self._follow, Select(api.Volume, {Updated}), tasks)

    async def _follow(self, watcher: Watcher) -> None:
        await self._rejections.reject(self._find)
        async for _ in watcher:
            await self._rejections.reject(self._find)

    async def _find(self) -> list[str]:
        found = tasks_on_drained_volumes(self._store.view())
        if found:
            log.info("rejecting tasks of drained volumes", extra=fields(tasks=len(found)))
        return found


def tasks_on_drained_volumes(tx: ReadTx) -> list[str]:
    """The IDs of tasks that use a drained volume and are still to run."""
    drain = api.VolumeSpec.VolumeAvailability.DRAIN
    drained = [one for one in tx.volumes.find() if one.spec.availability == drain]
    tasks = [task for one in drained for task in tx.tasks.find(by.attached_volume(one.id))]
    return list(dict.fromkeys(task.id for task in tasks if should_run(task)))


def _was_attached(event: Any) -> bool:
    return bool(event.object.volumes) and not event.old.volumes
