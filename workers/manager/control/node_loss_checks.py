"""Validation of a service's node-loss options."""

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.lifecycle import node_loss
from swarmd.api.settings import options
from swarmd.api.settings.option_types import NodeLoss
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.store import ReadTx, by


def check_node_loss(tx: ReadTx, service: api.Service, old: api.Service | None) -> None:
    """Reject options that would be ignored, and a change that could not take effect."""
    if not service.spec.annotations.labels:
        return
    problem = _find_conflict(service)
    if problem and (old is None or _find_conflict(old) != problem):
        raise InvalidArgumentError(problem)
    was_set = old is None or node_loss.is_at_most_one(old.spec)
    if not was_set and node_loss.is_at_most_one(service.spec):
        _check_reachable(tx, service)


def _find_conflict(service: api.Service) -> str:
    values = options.of_service(service.spec)
    policy, delay = options.OPTIONS["node_loss"].label, options.OPTIONS["node_loss_delay"].label
    if node_loss.explicit_delay(service.spec) and values.node_loss is not NodeLoss.REPLACE:
        return f"{delay} cannot be combined with {policy}={values.node_loss}: remove one of them"
    if services.is_job(service) and values.node_loss is NodeLoss.NEVER:
        return f"{policy}=never is not supported for jobs: remove it, or use {policy}=at-most-one"
    return ""


def _check_reachable(tx: ReadTx, service: api.Service) -> None:
    """Reject an update that would stop a replica and then wait for a node that is down."""
    if services.is_per_node(service):
        return
    for task in tx.tasks.find(by.service(service.id)):
        node = tx.nodes.get(task.node_id)
        if node is not None and nodes.is_down(node) and node_loss.runs_without_lease(task, node):
            raise FailedPreconditionError(
                f"cannot enable at-most-one: task {tasks.name(task)} may still be running on"
                f" {node.description.hostname or node.id}, which is down. Wait until that node"
                " returns, or power it off and remove it"
            )
