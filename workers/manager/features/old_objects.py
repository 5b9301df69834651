"""The repair of objects that early releases have stored.

Each leader runs it before its components, so it also follows a restore. Every repair can be
repeated, and writes only what the previous version reads. None changes a spec, because that would
create a revision or replace tasks.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from swarmd import api
from swarmd.api import networks, services, tasks, times
from swarmd.api.protos.alerts_pb2 import Alert
from swarmd.api.task_labels import TaskLabel
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.jobs import runs
from swarmd.store import ReadTx, Store, WriteTx, by
from workers.manager.common import slots
from workers.manager.common.guard import Guard
from workers.manager.common.placement import exclusive
from workers.manager.reports.alerts.detection import default_severity

log = get_logger(__name__)

_STRANDED: Final = "its network was never allocated"


async def repair(store: Store) -> None:
    """Repair the stored objects. The next leader repeats what fails."""
    guard = Guard("OldObjects", store)
    with guard:
        changes = list(_find_repairs(store.view(), guard, store.clock.now()))
        for result in await guard.batch(changes) if changes else ():
            if isinstance(result, SwarmError):
                log.warning("failed to repair a stored object", extra=fields(reason=result))


def _find_repairs(tx: ReadTx, guard: Guard, now: float) -> Iterator[Callable[[WriteTx], None]]:
    for network in tx.networks.find():
        if not network.HasField("driver_state"):
            yield partial(_set_driver, network_id=network.id)
    for task in tx.tasks.find():
        if guard.test(_is_stranded, task):
            yield partial(_reject, task_id=task.id, now=now)
    yield from _find_run_repairs(tx, guard)
    for topic in tx.alerts.find():
        if topic.occurrence and not topic.latest.severity:
            yield partial(_set_topic_severity, topic_id=topic.id)
    for delivery in tx.deliveries.find():
        if not delivery.alert.severity:
            yield partial(_set_delivery_severity, delivery_id=delivery.id)


def _find_run_repairs(tx: ReadTx, guard: Guard) -> Iterator[Callable[[WriteTx], None]]:
    for service in tx.services.find():
        if services.is_job(service) and not runs.is_recorded(service):
            yield partial(_record_runs, service_id=service.id)
        if guard.test(partial(exclusive.is_never_repeated, tx), service):
            for task in filter(_may_be_repeated, tx.tasks.find(by.service(service.id))):
                is_repeat = _is_repeat(task, slots.of(tx, service, task))
                yield partial(_mark_once, task_id=task.id, is_repeat=is_repeat)
    for success in tx.successes.find():
        yield partial(_move_success, service_id=success.id)


def _set_driver(tx: WriteTx, network_id: str) -> None:
    """Set the driver state, without which SwarmKit's swarmctl cannot list the network."""
    network = tx.networks.copy(network_id)
    network.driver_state.name = networks.driver(network)
    tx.networks.update(network)


def _is_stranded(task: api.Task) -> bool:
    """Return whether the task has proceeded with an unallocated network."""
    is_starting = api.TaskState.NEW < task.status.state < api.TaskState.RUNNING
    return is_starting and not all(networks.is_allocated(item.network) for item in task.networks)


def _reject(tx: WriteTx, task_id: str, now: float) -> None:
    task = tx.tasks.copy(task_id)
    task.status.state, task.status.err = api.TaskState.REJECTED, _STRANDED
    task.status.timestamp.CopyFrom(times.timestamp(now))
    task.status.ClearField("applied_at")  # it refers to the previous state
    tx.tasks.update(task)


def _record_runs(tx: WriteTx, service_id: str) -> None:
    service = tx.services.copy(service_id)
    runs.edit(service)
    tx.services.update(service)


def _move_success(tx: WriteTx, service_id: str) -> None:
    success = tx.successes.copy(service_id)
    tx.successes.delete(service_id)
    if tx.services.get(service_id) is not None:
        service = tx.services.copy(service_id)
        record = runs.edit(service)
        record.succeeded_at = max(record.succeeded_at, times.seconds(success.at))
        tx.services.update(service)


def _may_be_repeated(task: api.Task) -> bool:
    is_open = tasks.is_wanted_job(task) and not tasks.has_outcome(task)
    return is_open and not TaskLabel.RUNS_ONCE.is_set(task)


def _is_repeat(task: api.Task, slot: slots.Slot) -> bool:
    """Return whether the task has yet to start in place of one that was interrupted."""
    return tasks.awaits_start(task) and any(
        tasks.was_interrupted(other)
        and (other.job_iteration, other.spec) == (task.job_iteration, task.spec)
        for other in slot
    )


def _mark_once(tx: WriteTx, task_id: str, *, is_repeat: bool) -> None:
    task = tx.tasks.copy(task_id)
    TaskLabel.RUNS_ONCE.write(task, True)
    if is_repeat:
        task.desired_state = api.TaskState.SHUTDOWN
    tx.tasks.update(task)


def _set_topic_severity(tx: WriteTx, topic_id: str) -> None:
    topic = tx.alerts.copy(topic_id)
    _set_severity(topic.latest)
    if not topic.latest.resolved:
        topic.firing_severity = topic.latest.severity
    tx.alerts.update(topic)


def _set_delivery_severity(tx: WriteTx, delivery_id: str) -> None:
    delivery = tx.deliveries.copy(delivery_id)
    _set_severity(delivery.alert)
    tx.deliveries.update(delivery)


def _set_severity(alert: Alert) -> None:
    ends_outage = alert.event in ("node.recovered", "node.removed")
    alert.severity = default_severity("node.down" if ends_outage else alert.event)
