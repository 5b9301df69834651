"""The orchestrator for replicated and global jobs.

A job is reconciled when it changes, or when one of its tasks exits or loses its node. A node
joining does not trigger a global job that has a task, and draining a node does not stop a running
task of a replicated job. A job gets tasks only for a run that `swarmd.rules.jobs.runs` records.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import services, tasks
from swarmd.common import ids
from swarmd.rules.jobs import runs
from swarmd.store import AnyChange, ReadTx, Select, Updated, by, get_cluster
from workers.manager.common import slots
from workers.manager.common.history import job_runs
from workers.manager.common.loop import Change
from workers.manager.common.placement import affinity, exclusive
from workers.manager.orchestrators import actions, event_filters, job_plan, new_task
from workers.manager.orchestrators.batch_loop import BatchLoop
from workers.manager.orchestrators.job_plan import JobPlan
from workers.manager.orchestrators.removals import remove
from workers.manager.orchestrators.replica_restarts import replacements


class Jobs(BatchLoop):
    """The loop that creates and restarts job tasks and removes those of old iterations."""

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, where=event_filters.service_filter(services.is_job)),
            Select(api.Task, where=_frees_slot),
            Select(api.Node, actions={Updated}, where=event_filters.is_node_change),
        )

    async def resync(self) -> None:
        self.queue(*(job.id for job in filter(services.is_job, self.store.view().services.find())))

    def handle_event(self, event: AnyChange) -> None:
        obj, tx = event.object, self.store.view()
        if not isinstance(obj, api.Node):
            self.queue(obj.id if isinstance(obj, api.Service) else obj.service_id)
        elif event_filters.is_node_lost(event):
            self.queue(*(task.service_id for task in tx.tasks.find(by.node(obj.id))))
        else:
            self.queue(*(job.id for job in tx.services.find() if _awaits_first_node(tx, job)))

    async def reconcile(self) -> None:
        for service_id in self.take_queued():
            tx = self.store.view()
            service = tx.services.get(service_id)
            if service is not None and services.is_job(service):
                self.plan(service_id, plan_changes(tx, service, self.clock.now(), self.rng))
        await self.commit_batches()


def plan_changes(tx: ReadTx, service: api.Service, now: float, rng: Random) -> Iterator[Change]:
    """Yield the changes that advance a job."""
    job_tasks: Sequence[api.Task] = tx.tasks.find(by.service(service.id))
    if runs.is_scheduled(service) and runs.is_idle(service):
        remaining = (
            task
            for task in job_tasks
            if tasks.is_wanted_job(task) and not tasks.is_failure_hook(task)
        )
        yield from map(_shut_down, remaining)
        return
    completed, job_tasks = job_plan.set_aside_completed(service, job_tasks)
    iteration = services.job_iteration(service)
    current = [task for task in job_tasks if task.job_iteration.index == iteration]
    kept = dict.fromkeys(task.id for task in current if affinity.wait_message(tx, task))
    decide = partial(actions.apply, now=now, rng=rng)
    yield from (partial(decide, task_id=task_id) for task_id in kept)
    plan = job_plan.plan(tx, service, job_tasks, completed, kept)
    template = new_task.template(service, get_cluster(tx), now)
    is_serial = runs.is_scheduled(service) or exclusive.is_exclusive(tx, service)
    if _gets_tasks(service):
        yield from _plan_new_tasks(tx, plan, template, job_tasks, rng, is_serial=is_serial)
    yield from map(_shut_down, plan.shut_down)
    yield from (partial(decide, task_id=task.id) for task in plan.restart)
    yield from (partial(remove, task_id=task.id) for task in plan.remove)


def _gets_tasks(service: api.Service) -> bool:
    """Return whether the job has an active run, or a result that still applies to new slots."""
    if runs.active(service) or runs.is_skipped(service):
        return True
    return services.is_per_node(service) and not runs.is_idle(service)


def _awaits_first_node(tx: ReadTx, service: api.Service) -> bool:
    is_active = services.is_global_job(service) and runs.active(service)
    return bool(is_active) and not job_runs.list_tasks(tx, service)


def _frees_slot(event: Any) -> bool:
    """Return whether a job task exited, or is no longer kept on a node that is down."""
    if event_filters.is_job_task_exit(event):
        return True
    task = event.object
    is_retired = tasks.belongs_to_job(task) and not tasks.is_wanted_job(task)
    return is_retired and isinstance(event, Updated) and tasks.is_wanted_job(event.old)


def _shut_down(task: api.Task) -> Change:
    return partial(replacements.shut_down, task_id=task.id)


def _plan_new_tasks(
    tx: ReadTx,
    plan: JobPlan,
    template: api.Task,
    job_tasks: Sequence[api.Task],
    rng: Random,
    *,
    is_serial: bool,
) -> Iterator[Change]:
    """Yield changes that create tasks, each to start after its slot's earlier tasks stop.

    Tasks of an earlier iteration block new ones only if the job `is_serial`.
    """
    on_node = slots.by_node(job_tasks)

    def plan_task(history: slots.Slot, **location: Any) -> Change:
        blocking = [
            task for task in history if is_serial or task.job_iteration == template.job_iteration
        ]
        return partial(
            new_task.create,
            template=template,
            task_id=ids.new_id(rng),
            after=blocking,
            history=history,
            **location,
        )

    for number in plan.new_slots:
        yield plan_task(slots.find(tx, template.service_id, number), slot=number)
    yield from (plan_task(on_node.get(node_id, []), node_id=node_id) for node_id in plan.new_nodes)
