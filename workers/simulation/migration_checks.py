"""The invariant `migrated`, which does not use the manager's own labels."""

from typing import Final

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.revisions_pb2 import StackRevision
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import stopping
from swarmd.store import ReadTx, by
from workers.simulation import coverage, model
from workers.simulation.deployment_checks import stack_services
from workers.simulation.invariants import describe_task
from workers.simulation.monitor import Finding, Monitor

_START_SECONDS: Final = 5.0


async def find_blocked(monitor: Monitor) -> list[Finding]:
    """Find the replicas that wait for the migration, although their service has worked."""
    if (store := monitor.faults.manager.store) is None:
        return []
    tx, findings = store.view(), []
    for service in _have_worked(tx):
        for task in filter(model.is_desired, tx.tasks.find(by.service(service.id))):
            host = monitor.faults.hosts.get(task.node_id)
            if host is None or not monitor.is_settled(host):
                continue
            if not coverage.applies("migrated", {"other nodes": _was_constrained(tx, service)}):
                continue
            if task.desired_state == task.status.state == model.READY and _is_due(tx, task):
                seconds = TaskLabel.RESTART_DELAY.read(task) + _START_SECONDS
                findings.append(Finding("migrated", f"{describe_task(task)} cannot start", seconds))
    return findings


def _have_worked(tx: ReadTx) -> list[api.Service]:
    service_ids = {
        member.service_id
        for history in tx.stack_histories.find()
        for revision in history.revisions
        if revision.outcome == StackRevision.SUCCEEDED
        for member in revision.members.values()
    }
    members = stack_services(tx).values() if service_ids else ()
    return [item for item in members if item.id in service_ids and not services.is_job(item)]


def _was_constrained(tx: ReadTx, service: api.Service) -> bool:
    """Return whether an earlier release of a global service may not fit on every node."""
    history = tx.revisions.find(by.service(service.id)) if service.spec.HasField("global") else ()
    return any(stopping.started(item.spec).task.placement.constraints for item in history)


def _is_due(tx: ReadTx, task: api.Task) -> bool:
    """Return whether only a dependency can be holding the task back."""
    breaker = tx.breakers.get(task.service_id)
    return not (breaker and breaker.state) and not any(
        other.id != task.id
        and other.service_annotations.name == task.service_annotations.name
        and (other.slot or other.node_id) == (task.slot or task.node_id)
        and model.may_run(other)
        for other in tx.tasks.find()
    )
