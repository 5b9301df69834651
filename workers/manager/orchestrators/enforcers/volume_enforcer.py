"""Rejection of tasks that use a drained volume. Paused volumes keep their tasks."""

from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.store import ReadTx, Select, Store, Updated, Watcher, by
from workers.manager.orchestrators.enforcers.rejections import Rejections, should_run

log = get_logger(__name__)
MESSAGE: Final = "task rejected by volume enforcer"
REASON: Final = "attached to volume which is being drained"


class VolumeEnforcer:
    """The leader component that drains volumes."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._rejections = Rejections(store, clock, rng, message=MESSAGE, reason=REASON)

    async def run(self) -> None:
        """Reject the tasks of drained volumes until cancelled."""
        # A task can be assigned a volume just as the volume is being drained.
        tasks = Select(api.Task, {Updated}, _was_attached)
        await self._store.follow(self._follow, Select(api.Volume, {Updated}), tasks)

    async def _follow(self, watcher: Watcher) -> None:
        await self._rejections.reject(self._find)
        async for _ in watcher:
            await self._rejections.reject(self._find)

    async def _find(self) -> list[str]:
        task_ids = tasks_on_drained_volumes(self._store.view())
        if task_ids:
            log.info("rejecting tasks of drained volumes", extra=fields(tasks=len(task_ids)))
        return task_ids


def tasks_on_drained_volumes(tx: ReadTx) -> list[str]:
    """Return the IDs of the active tasks that use a drained volume."""
    drain = api.VolumeSpec.VolumeAvailability.DRAIN
    drained = [volume for volume in tx.volumes.find() if volume.spec.availability == drain]
    tasks = [task for volume in drained for task in tx.tasks.find(by.attached_volume(volume.id))]
    return list(dict.fromkeys(task.id for task in tasks if should_run(task)))


def _was_attached(event: Any) -> bool:
    return bool(event.object.volumes) and not event.old.volumes
