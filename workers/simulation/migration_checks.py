"""The invariants of migrations and scheduled jobs. They do not use the manager's own labels."""

from collections import defaultdict
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.revisions_pb2 import StackRevision
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.simulation import coverage, model
from workers.simulation.deployment_checks import STACK, stack_services
from workers.simulation.engine import Process
from workers.simulation.invariants import Violations, describe_task
from workers.simulation.model import ClusterModel
from workers.simulation.monitor import Finding, Monitor

_MIGRATION: Final = f"{STACK}_migrate"
_OPT_OUTS: Final = ("node_loss", "node_loss_delay", "run_at_boot")
_START_SECONDS: Final = 5.0


class JobProcesses:
    """The processes that each slot of a migration or scheduled job has had, on all hosts."""

    def __init__(self, cluster: ClusterModel) -> None:
        self._cluster = cluster
        self._started: defaultdict[tuple[str, int], list[Process]] = defaultdict(list)

    def check_start(self, process: Process) -> Violations:
        task, annotations = process.task, process.task.service_annotations
        is_scheduled = labels.CRON in annotations.labels
        if not (is_scheduled or annotations.name == _MIGRATION):
            return
        exemptions = {
            "global job": task.service_id in self._cluster.per_node,
            "failure hook": tasks.is_failure_hook(self._cluster.tasks.get(task.id, task)),
            "own policy": any(
                options.OPTIONS[key].label in annotations.labels for key in _OPT_OUTS
            ),
        }
        if not coverage.applies("job-overlap", exemptions):
            return
        earlier = self._started[annotations.name, task.slot]
        for other in (other for other in earlier if other is not process):
            if other.is_running:
                yield "job-overlap", f"{describe_task(task)} starts while {other} is running"
            elif not is_scheduled:
                yield from self._check_repeat(task, other)
        earlier.append(process)

    def _check_repeat(self, task: api.Task, other: Process) -> Violations:
        old = self._cluster.tasks.get(other.task.id)
        if old is None or (old.service_id, old.job_iteration) != (
            task.service_id,
            task.job_iteration,
        ):
            return
        exemptions = {
            "result lost with its host": tasks.lost_engine(old)
            or tasks.was_stopped_by_shutdown(old),
            "node removed": old.node_id not in self._cluster.nodes,
        }
        has_completed = other.exit_code == 0 and other.stopped_at is None
        if coverage.applies("migrates-once", exemptions) and has_completed:
            yield "migrates-once", f"{describe_task(task)} repeats {other}, which has completed"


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
        for name, member in revision.members.items()
        if name != _MIGRATION
    }
    return (
        [item for item in stack_services(tx).values() if item.id in service_ids]
        if service_ids
        else []
    )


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
