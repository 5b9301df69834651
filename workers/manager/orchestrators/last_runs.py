"""Find the replicas that have exited and that their restart policy does not start again."""

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.rules.jobs import outcomes
from swarmd.rules.lifecycle import stopping
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common import slots
from workers.manager.common.placement import fit
from workers.manager.orchestrators.replica_restarts import restart_policy


def of_slot(tx: ReadTx, service: api.Service, slot: slots.Slot) -> api.Task | None:
    """Return the task after which the slot stays empty, if another task could run there."""
    if stopping.is_stopped(service.spec) or any(map(tasks.is_wanted, slot)):
        return None
    if services.is_job(service):
        last = _of_job(service, slot)
    else:
        last = next(iter(restart_policy.occupants(slot, service)), None)
    if last is None or not services.is_per_node(service):
        return last
    node = tx.nodes.get(last.node_id)
    is_eligible = node and not nodes.is_drained(node) and fit.satisfies(service.spec.task, node)
    return last if is_eligible else None


def _of_job(service: api.Service, slot: slots.Slot) -> api.Task | None:
    current = outcomes.of_run(service, slot)
    wanted = list(filter(tasks.is_wanted_job, current))
    if not current or not all(map(tasks.has_completed, wanted)):
        return None
    last = slots.newest(wanted or current)
    # The orchestrator of a global job replaces a task that was only shut down.
    return last if tasks.has_outcome(last) or services.is_replicated_job(service) else None


def is_last(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether the task's slot stays empty after it."""
    return of_slot(tx, service, slots.of(tx, service, task)) == task


def runs_at_boot(service: api.Service | None) -> bool:
    return service is not None and options.of_service(service.spec).run_at_boot


def awaiting_boot(tx: ReadTx, service: api.Service) -> list[api.Task]:
    """Return the exited tasks that run again once their nodes have booted."""
    if not runs_at_boot(service):
        return []
    grouped = slots.group(service, tx.tasks.find(by.service(service.id)))
    last = (of_slot(tx, service, slots.of(tx, service, slot[0])) for slot in grouped.values())
    return [
        task
        for task in last
        if task is not None and tasks.is_terminal(task) and not tasks.is_stopped_replica(task)
    ]


def is_due(task: api.Task) -> bool:
    """Return whether a task that awaits a boot has had no complete run in the current one."""
    return tasks.exited_before_boot(task) or not tasks.has_outcome(task)
