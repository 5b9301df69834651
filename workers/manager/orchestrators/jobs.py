"""Jobs: services whose tasks run to completion, a number of times, or once on each node.

A job is looked at when it changes, when one of its tasks ends, and when one loses its node. A node
that joins later gets no task of a global job; and a node that is drained keeps a running one of a
replicated job. One that has a schedule runs nothing between its runs; schedules.py begins them.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api, ids
from swarmd.api import labels, runs, services, tasks
from swarmd.clock import Clock
from swarmd.store import Created, Deleted, Event, ReadTx, Select, Store, Updated, by, get_cluster
from workers.manager.orchestrators import (
    event_filters,
    job_plan,
    new_task,
    restarts,
    slots,
    updater,
)
from workers.manager.orchestrators.batch_loop import BatchLoop
from workers.manager.orchestrators.job_plan import JobPlan
from workers.manager.orchestrators.loop import Change
from workers.manager.orchestrators.removals import remove


class Jobs(BatchLoop):
    """Both kinds of jobs: makes the tasks that lack, restarts the failed, clears old iterations."""

    def __init__(self, store: Store, clock: Clock, random: Random) -> None:
        super().__init__(store, clock, random)
        self._to_reconcile: dict[str, None] = {}

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=event_filters.service_filter(services.is_job)),
            Select(api.Task, where=event_filters.is_job_task_exit),
            Select(api.Node, actions={Updated}, where=event_filters.is_node_lost),
        )

    async def resync(self) -> None:
        mine = [
            service for service in self.store.view().services.find() if services.is_job(service)
        ]
        self._to_reconcile.update(dict.fromkeys(service.id for service in mine))

    def handle_event(self, event: Event) -> None:
        if not isinstance(event, Created | Updated | Deleted):
            return
        one = event.object
        if isinstance(one, api.Node):
            there = self.store.view().tasks.find(by.node(one.id))
            self._to_reconcile.update((task.service_id, None) for task in there)
        else:
            self._to_reconcile[one.id if isinstance(one, api.Service) else one.service_id] = None

    async def reconcile(self) -> None:
        to_reconcile, self._to_reconcile = self._to_reconcile, {}
        for service_id in to_reconcile:
            tx = self.store.view()
            service = tx.services.get(service_id)
            if service is not None and services.is_job(service):
                self.plan(service_id, plan_changes(tx, service, self.clock.now(), self.rng))
        await self.commit_batches()


def plan_changes(tx: ReadTx, service: api.Service, now: float, random: Random) -> Iterator[Change]:
    """What brings the job on."""
    found = tx.tasks.find(by.service(service.id))
    if runs.is_idle(service):
        left = (one for one in found if tasks.is_wanted_job(one) and not runs.is_failure_hook(one))
        yield from map(_shut_down, left)
        return
    plan = job_plan.plan(service, found, tx.nodes)
    template = new_task.template(service, get_cluster(tx), now)
    restart = partial(restarts.restart, now=now, random=random)
    yield from _new(tx, plan, template, found, random)
    yield from map(_shut_down, plan.shut_down)
    yield from (partial(restart, task_id=task.id) for task in plan.restart)
    yield from (partial(remove, task_id=task.id) for task in plan.remove)


def _shut_down(task: api.Task) -> Change:
    return partial(updater.shut_down, task_id=task.id)


def _new(
    tx: ReadTx, plan: JobPlan, template: api.Task, found: Sequence[api.Task], random: Random
) -> Iterator[Change]:
    """The new tasks; each waits for those that were in its place before it.

    Those of an earlier iteration are in no way, but for a job with a schedule.
    """
    scheduled = labels.CRON in template.service_annotations.labels
    numbered, on_node = slots.by_number(found), slots.by_node(found)

    def make(before: slots.Slot, **place: Any) -> Change:
        blocking = (
            task for task in before if scheduled or task.job_iteration == template.job_iteration
        )
        waits = restarts.any_stopping(tx, blocking)
        return partial(
            new_task.create,
            template=template,
            task_id=ids.new_id(random),
            waits=waits,
            history=before,
            **place,
        )

    yield from (make(numbered.get(number, []), slot=number) for number in plan.new_slots)
    yield from (make(on_node.get(node_id, []), node_id=node_id) for node_id in plan.new_nodes)
