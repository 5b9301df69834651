"""Moves replicas to the node of their group, as after a move of its data. See `colocation`."""

import contextlib
from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules import defaults
from swarmd.rules.lifecycle.moves import Reason
from swarmd.store import AnyChange, Select, Store, Updated, WriteTx
from workers.manager.common.loop import Change, Loop
from workers.manager.common.placement import affinity, colocation
from workers.manager.orchestrators import moves


class Regrouping(Loop):
    """Checks a group whenever one of its tasks starts."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._service_ids: set[str] = set()

    def selects(self) -> Sequence[Select[Any]]:
        return (Select(api.Task, {Updated}, _has_started),)

    async def resync(self) -> None:
        # The tasks of older releases have no label, so an upgrade moves nothing.
        marked = filter(TaskLabel.APART.is_set, self.store.view().tasks.find())
        self._service_ids = {task.service_id for task in marked}

    def handle_event(self, event: AnyChange) -> None:
        self._service_ids.add(event.object.service_id)

    async def reconcile(self) -> None:
        service_ids, self._service_ids = self._service_ids, set()
        groups = colocation.Groups(self.store.view())
        changes: dict[str, list[Change]] = {}
        for service_id in sorted(service_ids):
            with self.guard:
                if (group := groups.of(service_id)) and group.members[0].id not in changes:
                    changes[group.members[0].id] = list(_plan(group))
        await self.commit([change for planned in changes.values() for change in planned])


def _has_started(event: Any) -> bool:
    return tasks.is_running(event.object) and not tasks.is_running(event.old)


def _plan(group: colocation.Group) -> Iterator[Change]:
    home = group.tx.nodes.get(group.home)
    if home is None or not nodes.can_take_tasks(home):
        return
    for member in group.members:
        for task in () if colocation.has_data(member) else group.live_tasks(member):
            if task.node_id in ("", home.id) or TaskLabel.MOVE_ERROR.is_set(task):
                continue
            target = group.bind(task, affinity.Affinity(skipped=TaskLabel.SKIPPED_NODES.read(task)))
            restarts = defaults.restart_condition(task.spec) != api.RestartPolicy.NONE
            if restarts and target.pinned and target.node_id != task.node_id:
                yield partial(_request, task_id=task.id)


def _request(tx: WriteTx, task_id: str) -> None:
    with contextlib.suppress(FailedPreconditionError, NotFoundError):  # a job, or being replaced
        moves.request(tx, task_id, Reason.REBALANCE)
