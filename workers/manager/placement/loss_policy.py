"""The reasons to keep a task on a node that is down, apart from pins."""

from swarmd import api
from swarmd.api import labels, node_loss, options, services, tasks, times
from swarmd.api.option_types import NodeLoss
from swarmd.store import ReadTx


def delay_seconds(service: api.Service) -> float:
    """Return how long a node must be down before the service's tasks are replaced."""
    values = options.of_service(service.spec)
    return values.node_loss_delay if values.node_loss is NodeLoss.REPLACE else 0.0


def reason_to_keep(
    tx: ReadTx, service: api.Service, task: api.Task, *, delay_passed: bool = False
) -> str:
    """Return why an assigned task of a down node is not replaced yet, or "" if it is."""
    replaced = tx.tasks.get(task.annotations.labels.get(labels.REPLACES, ""))
    is_standby = replaced is not None and tasks.is_wanted(replaced)
    if task.desired_state <= api.TaskState.READY or is_standby:
        return ""  # it was never allowed to start
    if node_loss.lease_seconds(task):
        lease = tx.leases.get(node_loss.lease_id(service, task))
        if lease is not None and lease.task_id == task.id:
            return " until its lease expires"
    elif node_loss.is_at_most_one(service.spec):
        return " because it has no lease and may still be running"
    return "" if services.is_global(service) else _reason_to_wait(tx, service, delay_passed)


def _reason_to_wait(tx: ReadTx, service: api.Service, delay_passed: bool) -> str:
    if options.of_service(service.spec).node_loss is NodeLoss.NEVER:
        return "; to replace it, drain or remove the node"
    if len(tx.pauses):
        return f" while rescheduling is paused; to replace it: {node_loss.RESUME_COMMAND}"
    if (delay := delay_seconds(service)) and not delay_passed:
        return f" for {times.format_duration(delay)}"
    return ""
