"""The jobs that must not overlap: migrations and scheduled jobs.

The scheduler labels each of their tasks, with a lease if its node needs and supports one. A task
with the label holds its slot until its node reports its exit, its lease expires, or its node is
removed.
"""

from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults, labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, node_loss
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.placement import fit

_MARGIN_SECONDS: Final = 15.0  # the age of the last renewal, and the time to reconnect


def awaiting(tx: ReadTx, service: api.Service) -> list[api.Service]:
    """Return the services that wait until this one has completed."""
    name = service.spec.annotations.name
    dependents = tx.services.find(by.dependency(name))
    return [other for other in dependents if name in dependencies.awaited([other])]


def is_awaited(tx: ReadTx, service: api.Service) -> bool:
    """Return whether a service waits for this one, or a spec that a deployment has staged."""
    name = service.spec.annotations.name
    staged = (api.Service(spec=item.spec) for item in tx.revisions.find(by.dependency(name)))
    return bool(awaiting(tx, service)) or name in dependencies.awaited(staged)


def is_exclusive(tx: ReadTx, service: api.Service) -> bool:
    """Return whether two tasks of one slot must never run at once. Global slots never move."""
    spec = service.spec
    if services.is_replicated_job(service):
        is_step = labels.STACK in spec.annotations.labels and (
            spec.replicated_job.total_completions == 1
        )
        applies = is_step or runs.is_scheduled(service) or is_awaited(tx, service)
    else:
        applies = _is_awaited_service(tx, service)
    return applies and not (
        node_loss.has_other_policy(spec) or options.of_service(spec).run_at_boot
    )


def is_never_repeated(tx: ReadTx, service: api.Service) -> bool:
    """Return whether the service is a job or migration that no interruption repeats."""
    applies = services.is_job(service) or _is_awaited_service(tx, service)
    return applies and not runs.repeats_interrupted(service)


def _is_awaited_service(tx: ReadTx, service: api.Service) -> bool:
    return dependencies.stays_completed(service) and is_awaited(tx, service)


def mark(tx: ReadTx, task: api.Task) -> None:
    """Label a task that is being assigned, if its service is exclusive."""
    service = tx.services.get(task.service_id)
    if service is None or not is_exclusive(tx, service) or tasks.is_failure_hook(task):
        return
    seconds = 0.0
    if not node_loss.lease_seconds(task) and _gets_lease(tx, service, task):
        # The option is the outage to survive. Up to a third of a lease is used to stop the task.
        seconds = options.of_task(task).node_loss_lease + _MARGIN_SECONDS
        seconds += min(defaults.stop_grace(task.spec), seconds / 2)
    TaskLabel.EXCLUSIVE.write(task, seconds)


def _gets_lease(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    node, managers = tx.nodes.get(task.node_id), tx.nodes.find(by.role(api.NodeRole.MANAGER))
    if node is None or not node_loss.can_guard_jobs(node):
        return False
    if tx.leases.get(node_loss.lease_id(service, task)) is not None:
        return True  # the holder's node may have been removed
    # If no other node can take over, a lease would only interrupt the job.
    is_only_manager = [manager.id for manager in managers] == [node.id]
    return not (is_only_manager or (runs.is_scheduled(service) and _has_one_node(tx, task)))


def _has_one_node(tx: ReadTx, task: api.Task) -> bool:
    if replica_data.used_by(task):
        return True
    others = (node for node in tx.nodes.find() if node.id != task.node_id)
    return not any(fit.satisfies(task.spec, node) for node in others)


def release_if_waiting(task: api.Task) -> None:
    """Remove the labels from a task that ends before it was allowed to start."""
    if task.desired_state <= api.TaskState.READY and task.annotations.labels:
        TaskLabel.EXCLUSIVE.clear(task)
        TaskLabel.RUNS_ONCE.clear(task)


def may_be_running(tx: ReadTx, task: api.Task) -> bool:
    """Return whether an exclusive task may be running, even if its node is down."""
    if not (TaskLabel.EXCLUSIVE.is_set(task) and tasks.is_assigned(task)):
        return False
    node = tx.nodes.get(task.node_id)
    if node is None or task.desired_state <= api.TaskState.READY:
        return False
    if not (nodes.is_down(node) and node_loss.lease_seconds(task)):
        return True
    return bool(held_lease(tx, task))


def held_lease(tx: ReadTx, task: api.Task) -> str:
    """Return the ID of the lease that an exclusive task holds, or ""."""
    lease = tx.leases.get(f"{task.service_annotations.name}.{task.slot}")
    return lease.id if lease is not None and lease.task_id == task.id else ""
