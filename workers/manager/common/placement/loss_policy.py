"""The reasons to keep a task on a node that is down, apart from pins."""

import math
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import NodeCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import node_loss
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NodeLoss
from swarmd.store import ReadTx, get_cluster
from workers.manager.common.placement import exclusive

_MAX_DEFAULT_PERIODS: Final = 3  # a shorter heartbeat period asks for faster replacement
_RECONNECT_SECONDS: Final = 5.0


def delay_seconds(tx: ReadTx, service: api.Service, task: api.Task) -> float:
    """Return how long a task's node must be down before the task is replaced."""
    values = options.of_service(service.spec)
    if values.node_loss is not NodeLoss.REPLACE:
        return 0.0
    if (explicit := node_loss.explicit_delay(service.spec)) is not None:
        return explicit
    node = tx.nodes.get(task.node_id)
    if nodes.announced_shutdown(node):
        return 0.0
    period = times.seconds((get_cluster(tx) or api.Cluster()).spec.dispatcher.heartbeat_period)
    delay = min(values.node_loss_delay, _MAX_DEFAULT_PERIODS * period if period > 0 else math.inf)
    if node is not None and NodeCondition.MISSED_HEARTBEATS.holds(node.status):
        # The node has already been gone for two or three periods, which count towards the delay.
        return min(delay, max(period, _RECONNECT_SECONDS))
    return delay


def reason_to_keep(
    tx: ReadTx, service: api.Service, task: api.Task, *, delay_passed: bool = False
) -> str:
    """Return why an assigned task of a down node is not replaced yet, or "" if it is."""
    replaced = tx.tasks.get(TaskLabel.REPLACES.read(task))
    is_standby = replaced is not None and tasks.is_wanted(replaced)
    if task.desired_state <= api.TaskState.READY or is_standby:
        return ""  # it was never allowed to start
    if exclusive.may_be_running(tx, task):
        end = "its lease expires" if node_loss.lease_seconds(task) else "is removed"
        return f": outcome unknown until the node returns or {end}"
    if node_loss.lease_seconds(task):
        lease = tx.leases.get(node_loss.lease_id(service, task))
        if lease is not None and lease.task_id == task.id:
            return " until its lease expires"
    elif node_loss.is_at_most_one(service.spec):
        return " because it has no lease and may still be running"
    return "" if services.is_global(service) else _reason_to_wait(tx, service, task, delay_passed)


def _reason_to_wait(tx: ReadTx, service: api.Service, task: api.Task, delay_passed: bool) -> str:
    if options.of_service(service.spec).node_loss is NodeLoss.NEVER:
        return "; to replace it, drain or remove the node"
    if len(tx.nodes) == 1 and nodes.leads_without_agent(tx.nodes.get(task.node_id)):
        return " because there is no other server"
    if len(tx.pauses):
        return f" while rescheduling is paused; to replace it: {node_loss.RESUME_COMMAND}"
    if (delay := delay_seconds(tx, service, task)) and not delay_passed:
        return f" for {times.format_duration(delay)}"
    return ""
