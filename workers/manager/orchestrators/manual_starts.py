"""Start the replicas of a service that are not running, and leave the others alone."""

from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.task_labels import TaskLabel
from swarmd.errors import NotFoundError
from swarmd.rules import defaults
from swarmd.rules.lifecycle import breakers, stopping, task_restarts
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common import slots
from workers.manager.common.placement import exclusive
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import exited_slots, last_runs

RESUMED: Final = "resumed by user"
_FAILED: Final = (api.TaskState.FAILED, api.TaskState.REJECTED)
_State = api.UpdateStatus.UpdateState


def find_down(tx: ReadTx, service: api.Service) -> list[api.Task]:
    """Return the last task of each replica that has exited, or whose restart is delayed."""
    if services.is_job(service) or stopping.is_off(service.spec):
        return []
    grouped = slots.group(service, tx.tasks.find(by.service(service.id)))
    return [task for slot in grouped.values() if (task := find_in_slot(tx, service, slot))]


def find_in_slot(tx: ReadTx, service: api.Service, slot: slots.Slot) -> api.Task | None:
    match slots.desired(slot):
        case []:
            return last_runs.of_slot(tx, service, slots.of(tx, service, slot[0]))
        case [task] if task.desired_state == api.TaskState.READY:
            is_held = breakers.suspends(tx.breakers.get(service.id), service)
            return task if is_held or TaskLabel.RESTART_DELAY.read(task) else None
        case _:
            return None


def find_failed(tx: ReadTx, service: api.Service) -> list[api.Task]:
    """Return those of `find_down` that did not succeed, and that no update will replace."""
    return [
        task
        for task in find_down(tx, service)
        if (
            TaskLabel.RESTART_FAILURES.read(task)
            if tasks.is_wanted(task)
            else task.status.state in _FAILED or task_restarts.is_cut_short(task)
        )
        and not is_dirty(service, task, tx.nodes.get(task.node_id))
        and not tasks.is_stopped_replica(task)
        and not stays_exited(tx, service, task)
    ]


def is_finished_script(tx: ReadTx, service: api.Service) -> bool:
    """Return whether a service that runs once has done so, and should not run again unasked."""
    down = find_down(tx, service) if task_restarts.runs_once(service) else []
    if not down or any(map(tasks.is_wanted, tx.tasks.find(by.service(service.id)))):
        return False
    return task_restarts.is_manual_script(service) or all(
        task.status.state == api.TaskState.COMPLETE for task in down
    )


def stays_exited(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether a deployment leaves a failed task alone, as `supervisorctl update` does.

    Such a task had started successfully, is never restarted, and is not a migration.
    """
    return (
        task.status.state == api.TaskState.FAILED
        and not (services.is_job(service) or tasks.is_wanted(task))
        and defaults.restart_condition(task.spec) == api.RestartPolicy.NONE
        and (min_uptime := options.of_task(task).min_uptime) is not None
        and tasks.uptime_seconds(task) >= min_uptime
        and not is_dirty(service, task, tx.nodes.get(task.node_id))
        and last_runs.is_last(tx, service, task)
        and not exclusive.is_awaited(tx, service)
    )


def start(tx: WriteTx, seen: api.Task, now: float, rng: Random) -> None:
    """Start a replica from `find_down` with all of its attempts, unless it has started since."""
    service, task = tx.services.get(seen.service_id), tx.tasks.get(seen.id)
    if service is None or task is None or stopping.is_off(service.spec):
        return
    if task.desired_state != api.TaskState.READY and not last_runs.is_last(tx, service, task):
        return
    release(tx, service.id)
    if service.update_status.state in (_State.COMPLETED, _State.ROLLBACK_COMPLETED):
        # Clients would take the outcome of the last update for the result of this start.
        service = tx.services.copy(service.id)
        service.ClearField("update_status")
        service = tx.services.update(service)
    exited_slots.start_over(tx, service, task, now, rng)


def release(tx: WriteTx, service_id: str) -> bool:
    """Close a circuit breaker and return whether it was open.

    Raises NotFoundError if the service does not exist.
    """
    if tx.services.get(service_id) is None:
        raise NotFoundError("service", service_id)
    if not breakers.is_open(tx.breakers.get(service_id)):
        return False
    breaker = tx.breakers.copy(service_id)
    breaker.state = Breaker.State.CLOSED
    breaker.reason = RESUMED
    breaker.probe_task_id = ""
    tx.breakers.update(breaker)
    return True
