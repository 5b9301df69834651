"""Stop a replica, and start one that is stopped or whose restart policy has given up."""

from random import Random

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.common import ids
from swarmd.store import WriteTx, get_cluster
from workers.manager.common import slots
from workers.manager.orchestrators import last_runs, new_task
from workers.manager.orchestrators.replica_restarts import replacements


def stop(tx: WriteTx, slot: slots.Slot) -> bool:
    """Keep a replica stopped until it starts over. Return False if it already is."""
    if not slot or any(map(tasks.is_stopped_replica, slot)):
        return False
    last = tx.tasks.copy(slots.newest(slot).id)
    TaskLabel.STOPPED.write(last, True)
    TaskLabel.AWAITS_BOOT.clear(last)
    tx.tasks.update(last)
    for task in slots.desired(slot):
        replacements.retire(tx, task)
    return True


def create_stopped(tx: WriteTx, service: api.Service, number: int, now: float, rng: Random) -> None:
    """Fill a slot with a stopped replica that has never run."""
    for old in slots.desired(slots.find(tx, service.id, number)):
        replacements.retire(tx, old)
    template = new_task.template(service, get_cluster(tx), now)
    template.desired_state = template.status.state = api.TaskState.SHUTDOWN
    TaskLabel.STOPPED.write(template, True)
    new_task.create(tx, template, ids.new_id(rng), number)


def refill(tx: WriteTx, task_id: str, now: float, rng: Random) -> bool:
    """Create a successor if the task has exited and still occupies its slot. Return whether so."""
    task = tx.tasks.get(task_id)
    service = tx.services.get(task.service_id) if task is not None else None
    if task is None or service is None or services.is_job(service):
        return False
    if is_last := last_runs.is_last(tx, service, task):
        start_over(tx, service, task, now, rng)
    return is_last


def start_over(tx: WriteTx, service: api.Service, last: api.Task, now: float, rng: Random) -> None:
    """Give the slot of `last` a new task, for which the earlier exits do not count."""
    slot = slots.of(tx, service, last)
    history = [task for task in slot if not TaskLabel.SUPERSEDED.read(task)]
    for task in history:
        old = tx.tasks.copy(task.id)
        old.desired_state = max(old.desired_state, api.TaskState.SHUTDOWN)
        TaskLabel.SUPERSEDED.write(old, True)
        TaskLabel.AWAITS_BOOT.clear(old)
        tx.tasks.update(old)
    new_task.create(
        tx,
        new_task.template(service, get_cluster(tx), now),
        ids.new_id(rng),
        last.slot,
        last.node_id if services.is_per_node(service) else "",
        after=slot,
        history=history,
    )
