"""Replacement of the tasks kept on a down node, once their delay or a pause ends."""

from collections.abc import Iterable, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.common.clock import Clock
from swarmd.store import AnyChange, Deleted, Select, Store, Updated, by
from workers.manager.common.loop import MonotonicLoop
from workers.manager.common.placement import loss_policy
from workers.manager.orchestrators import actions, event_filters


class LostTasks(MonotonicLoop):
    """The loop that times `swarmd.node-loss.delay` and reacts to the end of a pause."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._down_since: dict[str, float] = {}  # monotonic times, by node

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Node, {Updated, Deleted}, _changes_loss),
            Select(api.Service, {Updated}, self._may_release_tasks),
            Select(api.Task, {Updated}, self._is_on_down_node),
            Select(Pause, {Deleted}),
        )

    async def resync(self) -> None:
        # The last write to a down node is at least as recent as its loss.
        down = filter(nodes.is_down, self.store.view().nodes.find())
        now, monotonic = self.clock.now(), self.clock.monotonic()
        self._down_since = {
            node.id: self._down_since.get(node.id)
            or monotonic - max(0.0, now - times.seconds(node.meta.updated_at))
            for node in down
        }
        self._check_nodes(self._down_since)

    def handle_event(self, event: AnyChange) -> None:
        obj = event.object
        if isinstance(obj, api.Task):
            self.queue(obj.id)
        elif isinstance(obj, api.Service):
            service_tasks = self.store.view().tasks.find(by.service(obj.id))
            self.queue(*(task.id for task in service_tasks if task.node_id in self._down_since))
        elif isinstance(obj, Pause):
            self._check_nodes(self._down_since)
        elif isinstance(event, Updated) and nodes.is_down(obj):
            self._down_since[obj.id] = self.clock.monotonic()
            self._check_nodes([obj.id])
        else:
            self._down_since.pop(obj.id, None)

    async def reconcile(self) -> None:
        now = self.clock.monotonic()
        due_tasks = filter(None, map(self.store.view().tasks.get, self.deadlines.take(now)))
        self._check_nodes(dict.fromkeys(task.node_id for task in due_tasks))
        change = partial(actions.apply, now=self.clock.now(), rng=self.rng)
        changes = []
        for task in filter(None, map(self.store.view().tasks.get, self.take_queued())):
            if (due := self._due_time(task)) is None:
                continue
            self.deadlines.set(task.id, due if due > now else None)
            changes.append(partial(change, task_id=task.id, delay_passed=due <= now))
        await self.commit(changes)

    def _due_time(self, task: api.Task) -> float | None:
        """Return when the delay of a kept task ends, or None if the task is not kept."""
        tx = self.store.view()
        service = tx.services.get(task.service_id)
        if service is None or services.is_global(service):
            return None
        if task.node_id not in self._down_since or not _is_kept(task):
            return None
        return self._down_since[task.node_id] + loss_policy.delay_seconds(tx, service, task)

    def _check_nodes(self, node_ids: Iterable[str]) -> None:
        tx = self.store.view()
        for node_id in node_ids:
            kept = filter(_is_kept, tx.tasks.find(by.node(node_id)))
            self.queue(*(task.id for task in kept))

    def _may_release_tasks(self, event: Any) -> bool:
        return bool(self._down_since) and event_filters.is_service_change(event)

    def _is_on_down_node(self, event: Any) -> bool:
        return bool(self._down_since) and _is_kept(event.object)


def _is_kept(task: api.Task) -> bool:
    return TaskCondition.KEPT.holds(task.status) and tasks.is_wanted_job(task)


def _changes_loss(event: Any) -> bool:
    return isinstance(event, Deleted) or nodes.is_down(event.object) != nodes.is_down(event.old)
