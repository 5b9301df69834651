"""Restart a replica on request after its restart policy has given up."""

from random import Random

from swarmd import ids
from swarmd.api import services, tasks
from swarmd.store import WriteTx, get_cluster
from workers.manager import slots
from workers.manager.orchestrators import new_task, restart_policy


def refill(tx: WriteTx, task_id: str, now: float, rng: Random) -> bool:
    """Create a successor if the task has exited and still occupies its slot. Return whether so."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or services.is_job(service) or tasks.is_wanted(task):
        return False
    history = slots.of(tx, service, task)
    if [occupant.id for occupant in restart_policy.occupants(history, service)] != [task.id]:
        return False
    new_task.create(
        tx,
        new_task.template(service, get_cluster(tx), now),
        ids.new_id(rng),
        task.slot,
        task.node_id if services.is_global(service) else "",
        after=history,
        history=history,
    )
    return True
