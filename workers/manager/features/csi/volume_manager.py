"""The leader component that reconciles cluster volumes with their CSI plugins."""

import asyncio
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from swarmd import api
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError, UnavailableError
from swarmd.features.csi.driver import Drivers
from swarmd.store import (
    Created,
    Deleted,
    Event,
    Select,
    Store,
    Updated,
    Watcher,
    WatchOverflowError,
    WriteTx,
    by,
)
from swarmd.store.events import AnyChange
from workers.manager.common.guard import supervise
from workers.manager.features.csi import outcomes, plan
from workers.manager.features.csi.controller import Controller, is_definite_failure
from workers.manager.features.csi.plan import Action, Step

_MIN_RETRY_SECONDS: Final = 0.1
_MAX_RETRY_SECONDS: Final = 600.0
_UNAVAILABLE_RETRY_SECONDS: Final = 10.0  # retrying an unavailable plugin is cheap
LINGER_SECONDS: Final = 2.0  # a task that restarts on the same node reuses the volume

log = get_logger(__name__)


class VolumeManager:
    """A component that runs one reconciler per volume."""

    def __init__(
        self,
        store: Store,
        drivers: Drivers,
        clock: Clock,
        rng: Random,
        *,
        linger_seconds: float = LINGER_SECONDS,
    ) -> None:
        """Create the manager. An idle volume stays published for `linger_seconds`."""
        self._linger_seconds = linger_seconds
        self._store = store
        self._controller = Controller(drivers, store)
        self._clock = clock
        self._rng = rng
        self._reconcilers: dict[str, _Reconciler] = {}

    async def run(self) -> None:
        """Reconcile volumes until cancelled."""
        selects = (
            Select(api.Volume),
            Select(api.Task, where=lambda event: bool(event.object.volumes)),
            Select(api.Node, where=_affects_volumes),
        )
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    async with self._store.watch(*selects) as watcher:
                        self._resync(group)
                        await self._follow(watcher, group)
        finally:
            self._reconcilers.clear()
            await self._controller.close()

    async def _follow(self, watcher: Watcher, group: asyncio.TaskGroup) -> None:
        try:
            while True:
                for event in await watcher.next():
                    self._observe(event, group)
        except WatchOverflowError:
            log.warning("volume manager fell behind: resyncing all volumes")

    def _resync(self, group: asyncio.TaskGroup) -> None:
        view = self._store.view()
        for node in view.nodes.find():
            self._controller.record_node(node)
        for volume in view.volumes.find():
            self._notify(volume.id, group)
        for reconciler in self._reconcilers.values():
            reconciler.changed.set()

    def _observe(self, event: Event, group: asyncio.TaskGroup) -> None:
        match event:
            case Created(api.Volume() as volume):
                self._notify(volume.id, group)
            case Updated(api.Volume() as volume, old):
                self._notify(volume.id, group, retry_now=volume.spec != old.spec)
            case Deleted(api.Volume() as volume):
                self._notify(volume.id, group)
            case Deleted(api.Node()):
                self._retry_all()
            case Created(api.Node() as node) | Updated(api.Node() as node):
                if self._controller.record_node(node):
                    self._retry_all()
            case (
                Created(api.Task() as task)
                | Updated(api.Task() as task)
                | Deleted(api.Task() as task)
            ):
                for attachment in task.volumes:
                    self._notify(attachment.id, group)
            case _:
                pass

    def _notify(self, volume_id: str, group: asyncio.TaskGroup, *, retry_now: bool = False) -> None:
        reconciler = self._reconcilers.get(volume_id)
        if reconciler is not None:
            reconciler.wake(retry_now=retry_now)
        elif self._store.view().volumes.get(volume_id) is not None:
            reconciler = _Reconciler(
                volume_id,
                self._store,
                self._controller,
                self._clock,
                self._rng,
                linger_seconds=self._linger_seconds,
            )
            self._reconcilers[volume_id] = reconciler
            group.create_task(self._run_reconciler(reconciler))

    async def _run_reconciler(self, reconciler: "_Reconciler") -> None:
        await supervise("VolumeManager", reconciler.run, self._store)
        del self._reconcilers[reconciler.volume_id]

    def _retry_all(self) -> None:
        for reconciler in self._reconcilers.values():
            reconciler.wake(retry_now=True)


class _Retry:
    """The retry schedule of a failed step."""

    def __init__(self, rng: Random) -> None:
        self._backoff = Backoff(_MIN_RETRY_SECONDS, _MAX_RETRY_SECONDS, rng)
        self.due_at = 0.0

    def postpone(self, error: SwarmError, now: float) -> float:
        delay = self._backoff.next()
        if isinstance(error, UnavailableError):
            delay = min(delay, _UNAVAILABLE_RETRY_SECONDS)
        self.due_at = now + delay
        return delay


class _Reconciler:
    """The loop for one volume. It makes one call at a time until the volume is deleted."""

    def __init__(
        self,
        volume_id: str,
        store: Store,
        controller: Controller,
        clock: Clock,
        rng: Random,
        *,
        linger_seconds: float,
    ) -> None:
        self._linger_seconds = linger_seconds
        self.volume_id = volume_id
        self.changed = asyncio.Event()
        self._store = store
        self._controller = controller
        self._clock = clock
        self._rng = rng
        self._retries: dict[Step, _Retry] = {}
        self._idle_since: dict[str, float] = {}

    def wake(self, *, retry_now: bool = False) -> None:
        """Signal a change. With `retry_now`, failed steps are retried immediately."""
        if retry_now:
            self._retries.clear()
        self.changed.set()

    async def run(self) -> None:
        backoff = Backoff(_MIN_RETRY_SECONDS, _UNAVAILABLE_RETRY_SECONDS, self._rng)
        while self._store.view().volumes.get(self.volume_id) is not None:
            try:
                await self._advance()
            except SwarmError as error:  # a store error; the plugin call will be repeated
                delay = backoff.next()
                details = fields(volume=self.volume_id, reason=error, retry_seconds=round(delay, 1))
                log.warning("failed to store volume state; retrying", extra=details)
                await self._clock.sleep(delay)
            else:
                backoff.reset()

    async def _advance(self) -> None:
        """Update the publish statuses, then execute the next due step or wait for one."""
        self.changed.clear()
        release_times = await self._update_statuses()
        volume = self._store.view().volumes.get(self.volume_id)
        if volume is None:
            return
        steps = plan.steps(volume)
        self._retries = {step: self._retries[step] for step in steps if step in self._retries}
        now = self._clock.monotonic()
        due = [step for step in steps if self._due_at(step) <= now]
        if due:
            await self._execute(due[0], volume)
        else:
            deadlines = [*map(self._due_at, steps), *release_times]
            timeout = max(0.0, min(deadlines) - now) if deadlines else None
            await wait_event(self.changed, self._clock, timeout)

    def _due_at(self, step: Step) -> float:
        return self._retries[step].due_at if step in self._retries else 0.0

    async def _update_statuses(self) -> list[float]:
        """Store the next publish statuses and return when idle nodes should release the volume.

        An idle node keeps the volume briefly, unless another node is waiting for it.
        """
        view, now = self._store.view(), self._clock.monotonic()
        volume = view.volumes.get(self.volume_id)
        if volume is None:
            return []
        needed = plan.nodes_in_use(view.tasks.find(by.attached_volume(volume.id)))
        idle = () if plan.is_urgent(volume, needed) else plan.idle_nodes(volume, needed)
        self._idle_since = {node_id: self._idle_since.get(node_id, now) for node_id in idle}
        deadlines = {
            node_id: since + self._linger_seconds for node_id, since in self._idle_since.items()
        }
        lingering = {node_id for node_id, end in deadlines.items() if end > now}
        statuses = plan.publish_statuses(
            volume, needed | lingering, lambda node_id: view.nodes.get(node_id) is not None
        )
        if statuses != list(volume.publish_status):
            await self._write(partial(outcomes.set_statuses, statuses=statuses), expected=volume)
        return [deadlines[node_id] for node_id in lingering]

    async def _execute(self, step: Step, volume: api.Volume) -> None:
        log_fields = {
            "name": volume.spec.annotations.name,
            "act": step.action.value,
            "node": step.node_id,
        }
        try:
            edit = await self._call(step, volume)
        except SwarmError as error:
            retry = self._retries.setdefault(step, _Retry(self._rng))
            delay = retry.postpone(error, self._clock.monotonic())
            details = fields(**log_fields, reason=error, retry_seconds=round(delay, 1))
            log.warning("volume plugin call failed", extra=details)
            if (
                step.action is Action.CREATE
                and volume.pending_delete
                and is_definite_failure(error)
            ):
                edit = None
            else:
                edit = partial(outcomes.record_failure, step=step, error=str(error))
        else:
            self._retries.pop(step, None)
            log.info("volume plugin call succeeded", extra=fields(**log_fields))
        await self._write(edit)

    async def _call(self, step: Step, volume: api.Volume) -> "Edit | None":
        """Call the plugin and return the resulting edit, or None if the volume was deleted."""
        match step.action:
            case Action.CREATE:
                return partial(outcomes.mark_created, info=await self._controller.create(volume))
            case Action.PUBLISH:
                context = await self._controller.publish(volume, step.node_id)
                return partial(outcomes.mark_published, node_id=step.node_id, context=context)
            case Action.UNPUBLISH:
                await self._controller.unpublish(volume, step.node_id)
                return partial(outcomes.mark_unpublished, node_id=step.node_id)
            case Action.DELETE:
                await self._controller.delete(volume)
                return None

    async def _write(self, edit: "Edit | None", expected: api.Volume | None = None) -> None:
        """Edit the stored volume, or delete it if `edit` is None.

        Does nothing if the stored version differs from that of `expected`.
        """

        def change(tx: WriteTx) -> None:
            current = tx.volumes.get(self.volume_id)
            if current is None or (expected is not None and current.meta != expected.meta):
                return
            if edit is None:
                tx.volumes.delete(self.volume_id)
                return
            updated = tx.volumes.copy(self.volume_id)
            edit(updated)
            if updated != current:
                tx.volumes.update(updated)

        await self._store.update(change)


Edit = Callable[[api.Volume], None]


def _affects_volumes(event: AnyChange) -> bool:
    """Return whether a node was added, was removed or changed its CSI plugins."""
    if not isinstance(event, Updated):
        return True
    new, old = event.object.description, event.old.description
    return list(new.csi_info) != list(old.csi_info)
