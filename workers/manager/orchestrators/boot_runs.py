"""Run exited replicas and jobs again after their node boots, for `swarmd.run-at-boot`.

The agent detects the boot, and marks the statuses of the tasks that exited before it. If it reaches
no manager, it runs the tasks with the label AWAITS_BOOT itself. That replaces their marked
statuses, so the manager does not run them a second time.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from random import Random
from typing import Any

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.rules.jobs import runs
from swarmd.rules.settings import options
from swarmd.store import AnyChange, ReadTx, Select, Store, Updated, WriteTx, by
from workers.manager.common.history import job_runs
from workers.manager.common.loop import Change, Loop
from workers.manager.orchestrators import event_filters, exited_slots, last_runs
from workers.manager.orchestrators.replica_restarts import replacements


class BootRuns(Loop):
    """The loop that labels the tasks that wait for a boot, and replaces them after it."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        super().__init__(store, clock, rng)
        self._local_runs: list[Change] = []

    def selects(self) -> Sequence[Select[Any]]:
        return (
            Select(api.Service, {Updated}, _has_or_had_option),
            Select(api.Task, where=self._is_relevant),
            Select(api.Node, {Updated}, event_filters.is_node_change),
        )

    async def resync(self) -> None:
        self.queue(*(service.id for service in self.store.view().services.find()))

    def handle_event(self, event: AnyChange) -> None:
        obj, tx = event.object, self.store.view()
        if isinstance(obj, api.Node):
            ids = (task.service_id for task in tx.tasks.find(by.node(obj.id)))
            self.queue(*(key for key in ids if last_runs.runs_at_boot(tx.services.get(key))))
        elif isinstance(obj, api.Service):
            self.queue(obj.id)
        else:
            self.queue(obj.service_id)
            if _has_run_locally(event):
                record = partial(_record_run, service_id=obj.service_id, now=self.clock.now())
                self._local_runs.append(record)

    async def reconcile(self) -> None:
        tx, changes, self._local_runs = self.store.view(), self._local_runs, []
        for service in filter(None, map(tx.services.get, self.take_queued())):
            with self.guard:
                changes += _plan(tx, service, self.clock.now(), self.rng)
        await self.commit(changes)

    def _is_relevant(self, event: Any) -> bool:
        task: api.Task = event.object
        if isinstance(event, Updated) and not tasks.is_terminal(task):
            return False
        return last_runs.runs_at_boot(self.store.view().services.get(task.service_id))


def _has_or_had_option(event: Any) -> bool:
    return last_runs.runs_at_boot(event.object) or last_runs.runs_at_boot(event.old)


def _plan(tx: ReadTx, service: api.Service, now: float, rng: Random) -> Iterator[Change]:
    waiting = {task.id for task in last_runs.awaiting_boot(tx, service)}
    for task in tx.tasks.find(by.service(service.id)):
        if TaskLabel.AWAITS_BOOT.read(task) != (task.id in waiting):
            yield partial(_set_label, task_id=task.id, awaits_boot=task.id in waiting)
        if task.id in waiting and last_runs.is_due(task):
            yield partial(_run_again, task_id=task.id, now=now, rng=rng)
        elif _is_earlier_run(service, task):  # its agent must not run it at boot
            yield partial(replacements.shut_down, task_id=task.id)


def _is_earlier_run(service: api.Service, task: api.Task) -> bool:
    return (
        task.job_iteration.index != services.job_iteration(service)
        and tasks.is_wanted_job(task)
        and options.of_task(task).run_at_boot
    )


def _set_label(tx: WriteTx, task_id: str, *, awaits_boot: bool) -> None:
    if tx.tasks.get(task_id) is None:
        return
    task = tx.tasks.copy(task_id)
    TaskLabel.AWAITS_BOOT.clear(task)
    if awaits_boot:
        TaskLabel.AWAITS_BOOT.write(task, True)
    tx.tasks.update(task)


def _run_again(tx: WriteTx, task_id: str, now: float, rng: Random) -> None:
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or not last_runs.is_last(tx, service, task):
        return
    if services.is_replicated_job(service):
        wanted = filter(tasks.is_wanted_job, tx.tasks.find(by.service(service.id)))
        active = sum(not tasks.has_completed(other) for other in wanted)
        if active >= service.spec.replicated_job.max_concurrent:
            return  # planned again after the next exit
    exited_slots.start_over(tx, service, task, now, rng)
    _record_run(tx, service.id, now)


def _has_run_locally(event: Any) -> bool:
    """Return whether a node reports the result of a run that it has started without a manager."""
    if not (isinstance(event, Updated) and TaskLabel.AWAITS_BOOT.read(event.old)):
        return False
    task: api.Task = event.object
    is_new = task.status.timestamp != event.old.status.timestamp
    return is_new and tasks.has_outcome(task) and not tasks.exited_before_boot(task)


def _record_run(tx: WriteTx, service_id: str, now: float) -> None:
    service = tx.services.get(service_id)
    if service is not None and services.is_job(service) and not runs.active(service):
        service = tx.services.copy(service_id)
        runs.begin(service, runs.Run.BOOT, now, job_runs.current_revision(tx, service))
        tx.services.update(service)
