"""The task reaper, which limits the task history of each slot.

The history is kept for users and for counting restarts. A slot is checked when a task is added to
it, which usually means that another one has finished. Tasks marked for removal are deleted once
they stop, and orphaned tasks without a service are deleted immediately.
"""

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.concurrency import iter_cooperatively, wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.networking import endpoints
from swarmd.store import (
    Created,
    Deleted,
    Event,
    ReadTx,
    Select,
    Store,
    Updated,
    Watcher,
    WriteTx,
    by,
    get_cluster,
)
from workers.manager.common import slots
from workers.manager.common.guard import Guard

log = get_logger(__name__)
MAX_DIRTY: Final = 1000
SWEEP_SECONDS: Final = 0.25

Slot = tuple[str, slots.Key]  # with the service ID


class Reaper:
    """The leader component that deletes old tasks in batches."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._backoff = Backoff(SWEEP_SECONDS, 10.0, rng)
        self._guard = Guard("Reaper", store)
        self._dirty: dict[Slot, None] = {}
        self._dead: dict[str, None] = {}
        self._has_work = asyncio.Event()
        self._batch_full = asyncio.Event()

    async def run(self) -> None:
        """Delete old tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._sweep_loop())
            await self._guard.follow(
                self._follow,
                Select(api.Task, {Created, Updated}, _is_relevant),
                Select(api.Cluster, {Created, Updated}, _changes_limit),
                Select(api.Service, {Updated}, _ends_run),
            )

    async def _follow(self, watcher: Watcher) -> None:
        await self._scan()
        async for events in watcher:
            for event in events:
                await self._handle_event(event)
            self._wake()

    async def _scan(self) -> None:
        """Queue every slot, except those that only contain one active task."""
        seen: set[Slot] = set()
        async for task in iter_cooperatively(self._store.view().tasks.find()):
            slot = _slot(self._store.view(), task)
            self._enqueue(
                task, new=slot in seen or tasks.is_terminal(task) or not tasks.is_wanted(task)
            )
            seen.add(slot)
        self._wake()

    async def _handle_event(self, event: Event) -> None:
        if not isinstance(event, Created | Updated | Deleted):
            return
        if isinstance(event.object, api.Cluster):
            await self._scan()
        elif isinstance(event.object, api.Service):
            for task in self._store.view().tasks.find(by.service(event.object.id)):
                self._enqueue(task, new=True)
        else:
            self._enqueue(event.object, new=isinstance(event, Created))

    def _enqueue(self, task: api.Task, *, new: bool) -> None:
        if self._guard.test(is_dead, task):
            self._dead[task.id] = None
        elif new and tasks.belongs_to_service(task):
            self._dirty[_slot(self._store.view(), task)] = None

    def _wake(self) -> None:
        count = len(self._dirty) + len(self._dead)
        if count:
            self._has_work.set()
        if count > MAX_DIRTY:
            self._batch_full.set()

    async def _sweep_loop(self) -> None:
        while True:
            await self._has_work.wait()
            await wait_event(self._batch_full, self._clock, SWEEP_SECONDS)
            self._has_work.clear()
            self._batch_full.clear()
            await self._sweep()

    async def _sweep(self) -> None:
        dirty, self._dirty = self._dirty, {}
        dead, self._dead = self._dead, {}
        tx = self._store.view()
        async for slot in iter_cooperatively(dirty):
            with self._guard:
                surplus, recheck = find_expired(tx, slot)
                dead.update(dict.fromkeys(task.id for task in surplus))
                if recheck:
                    self._dirty[slot] = None  # check again in the next sweep
        results = await self._store.batch(
            [partial(delete_task, task_id=task_id) for task_id in dead]
        )
        await self._retry(dead, results)

    async def _retry(self, dead: Iterable[str], results: Sequence[SwarmError | None]) -> None:
        outcomes = dict(zip(dead, results, strict=True))
        failed = {task_id: error for task_id, error in outcomes.items() if error is not None}
        if not failed:
            self._backoff.reset()
            return
        seconds = self._backoff.next()
        details = fields(reason=next(iter(failed.values())), retry_seconds=seconds)
        log.warning("failed to delete old tasks; retrying", extra=details)
        await self._clock.sleep(seconds)
        self._dead.update(dict.fromkeys(failed))
        self._wake()


def find_expired(tx: ReadTx, slot: Slot) -> tuple[list[api.Task], bool]:
    """Return the slot's oldest tasks beyond the history limit, and whether to check it again.

    Another check is needed if several of the slot's tasks are still running.
    """
    service = tx.services.get(slot[0])
    if service is None:
        return [], False
    limit, slot_tasks = history_limit(tx, service), slots.find(tx, *slot)
    old, slot_tasks = _split_by_run(service, slot_tasks)
    if limit < 0 or len(slot_tasks) <= limit:
        return old, False
    finished = [task for task in slot_tasks if tasks.is_terminal(task) or tasks.never_runs(task)]
    candidates = (
        task for task in slots.sort_by_time(finished, tasks.since) if not _is_result(service, task)
    )
    surplus = list(islice(candidates, len(slot_tasks) - limit))
    return old + surplus, len(slot_tasks) - len(finished) > 1


def _split_by_run(
    service: api.Service, slot_tasks: list[api.Task]
) -> tuple[list[api.Task], list[api.Task]]:
    """Return the tasks of expired scheduled runs, and those subject to the history limit.

    If a scheduled job retains a number of runs, the limit only applies to its latest run.
    """
    oldest, last = runs.oldest_kept(service), services.job_iteration(service)
    if oldest is None:
        return [], slot_tasks
    old = [
        task for task in slot_tasks if task.job_iteration.index < oldest and tasks.is_terminal(task)
    ]
    return old, [task for task in slot_tasks if task.job_iteration.index == last >= oldest]


def history_limit(tx: ReadTx, service: api.Service | None) -> int:
    """Return how many tasks a slot keeps, including the running one. Negative means all."""
    attempts = service.spec.task.restart.max_attempts if service is not None else 0
    if attempts:
        return int(attempts) + 1  # restarts are counted in the history
    cluster = get_cluster(tx)
    if cluster is None:
        return defaults.TASK_HISTORY
    limit = int(cluster.spec.orchestration.task_history_retention_limit)
    # A job needs the last task in a slot to determine that the slot is finished.
    return 1 if limit == 0 and services.is_job(service) else limit


def is_dead(task: api.Task) -> bool:
    """Return whether the task is removed and stopped, or is an orphan without a service."""
    if task.spec.HasField("attachment") and endpoints.addresses(task.networks):
        # Docker Engine deletes its attachments, but a swarmd agent only completes them.
        return tasks.is_terminal(task)
    orphan = task.status.state >= api.TaskState.ORPHANED and not tasks.belongs_to_service(task)
    return orphan or tasks.is_removable(task)


def delete_task(tx: WriteTx, task_id: str) -> None:
    """Delete the task if it still exists."""
    if tx.tasks.get(task_id) is not None:
        tx.tasks.delete(task_id)


def _slot(tx: ReadTx, task: api.Task) -> Slot:
    return task.service_id, slots.key(tx.services.get(task.service_id), task)


def _is_result(service: api.Service, task: api.Task) -> bool:
    """Return whether the task records a result that decides when its slot runs again."""
    if TaskLabel.AWAITS_BOOT.read(task) or tasks.is_stopped_replica(task):
        return True
    if not services.is_job(service) or TaskLabel.SUPERSEDED.read(task):
        return False
    current = task.job_iteration.index == services.job_iteration(service)
    return current and task.status.state == api.TaskState.COMPLETE


def _is_relevant(event: Any) -> bool:
    return isinstance(event, Created) or is_dead(event.object)


def _ends_run(event: Any) -> bool:
    new, old = event.object, event.old
    return runs.oldest_kept(new) is not None and runs.oldest_kept(new) != runs.oldest_kept(old)


def _changes_limit(event: Any) -> bool:
    if isinstance(event, Created):
        return True
    new, old = event.object.spec.orchestration, event.old.spec.orchestration
    return bool(new != old)
