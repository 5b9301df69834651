"""A task from a service (pure).

Besides what SwarmKit writes, a task bears labels of ours, from which another leader knows what it
is: the update that made it, and the restart that did, with its delay.
"""

from collections.abc import Sequence
from typing import Final

from swarmd import api
from swarmd.api import breakers, labels, services, tasks, times
from swarmd.store import ReadTx, WriteTx
from workers.manager.orchestrators import slots, start_order
from workers.manager.placement import affinity

UPDATE_LABEL: Final = labels.UPDATE
CREATED: Final = "created"
PLACEABLE: Final = "pending task scheduling"  # the allocator's words for the same state


def template(service: api.Service, cluster: api.Cluster | None, now: float) -> api.Task:
    """A task of this service in all but id and slot: made once, then copied for each."""
    spec = service.spec
    task = api.Task(
        service_id=service.id,
        service_annotations=spec.annotations,
        spec=spec.task,
        status=api.TaskStatus(
            state=api.TaskState.NEW, timestamp=times.timestamp(now), message=CREATED
        ),
        endpoint=api.Endpoint(spec=spec.endpoint if spec.HasField("endpoint") else None),
        desired_state=target_state(service),
        log_driver=_log_driver(spec.task, cluster),
    )
    if service.HasField("spec_version"):
        task.spec_version.CopyFrom(service.spec_version)
    if services.is_job(service):
        task.job_iteration.index = services.job_iteration(service)
    return task


def from_template(made: api.Task, task_id: str, *, slot: int = 0, node_id: str = "") -> api.Task:
    """The task for that slot; only those of global services and jobs bear a node from the first."""
    task = api.Task()
    task.CopyFrom(made)
    task.id = task_id
    task.slot = slot
    task.node_id = node_id
    return task


def create(
    tx: WriteTx,
    template: api.Task,
    task_id: str,
    slot: int = 0,
    node_id: str = "",
    *,
    waits: bool = False,
    history: Sequence[api.Task] = (),
) -> api.Task | None:
    """Make the task, unless its service is gone by now.

    It waits in READY where its slot is not free yet, and while a breaker holds its service.
    `history` has the earlier tasks of the slot.
    """
    service = tx.services.get(template.service_id)
    if service is None:
        return None
    made = from_template(template, task_id, slot=slot, node_id=node_id)
    if history:
        inherit(tx, made, _predecessor(tx, service, history), service)
    if waits or breakers.suspends(tx.breakers.get(service.id), service):
        made.desired_state = api.TaskState.READY
    return put(tx, made, service)


def _predecessor(tx: ReadTx, service: api.Service, history: Sequence[api.Task]) -> api.Task:
    """Return the slot's newest task, or the older one that kept running after a failed update."""
    last = max(history, key=lambda task: (tasks.is_running(task), tasks.since(task)))
    return last if start_order.outlasts_failed_update(tx, service, last) else slots.newest(history)


def inherit(tx: ReadTx, task: api.Task, previous: api.Task, service: api.Service) -> None:
    """Make a new task continue from the previous task of its slot."""
    if start_order.keeps_version(tx, service, previous):
        for name in ("spec", "spec_version", "service_annotations", "log_driver"):
            task.ClearField(name)
            if previous.HasField(name):
                getattr(task, name).CopyFrom(getattr(previous, name))
        task.endpoint.ClearField("spec")
        if previous.endpoint.HasField("spec"):
            task.endpoint.spec.CopyFrom(previous.endpoint.spec)
    affinity.inherit(task, previous)
    start_order.mark_start_reason(task, previous, service)


def put(tx: WriteTx, made: api.Task, service: api.Service) -> api.Task:
    """Make the task; one that needs nothing of the allocator goes on to PENDING at once.

    Watchers see both states, as ever; the store writes one row in one commit, and not two. It waits
    in READY for those that its service depends on.
    """
    if start_order.blocking_dependencies(tx, service, made):
        made.desired_state = api.TaskState.READY
    task = tx.tasks.create(made)
    if services.needs_allocation(service):
        return task
    own = tx.tasks.copy(task.id)
    own.status.state = api.TaskState.PENDING
    own.status.message = own.status.message.replace(CREATED, PLACEABLE, 1)
    return tx.tasks.update(own)


def target_state(service: api.Service) -> api.TaskState.ValueType:
    """What its tasks are to reach in the end."""
    return api.TaskState.COMPLETE if services.is_job(service) else api.TaskState.RUNNING


def mark_update(task: api.Task, service: api.Service) -> None:
    """Say that the update to the service's version made it: its failure counts against that."""
    task.annotations.labels[UPDATE_LABEL] = str(service.spec_version.index)


def belongs_to_update(task: api.Task, service: api.Service) -> bool:
    """The service's update, the one of its update status, made it."""
    if task.annotations.labels.get(UPDATE_LABEL) != str(service.spec_version.index):
        return False
    begun = service.update_status.started_at
    return times.seconds(task.meta.created_at) >= times.seconds(begun)


def _log_driver(spec: api.TaskSpec, cluster: api.Cluster | None) -> api.Driver | None:
    if spec.HasField("log_driver"):
        return spec.log_driver
    if cluster is not None and cluster.spec.task_defaults.HasField("log_driver"):
        return cluster.spec.task_defaults.log_driver
    return None
