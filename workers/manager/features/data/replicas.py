"""The store changes that stop a replica and tie it to another node."""

from collections.abc import Iterable
from random import Random

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import DataStamp, ReplicaData
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx
from workers.manager.common import slots
from workers.manager.common.placement import affinity, data_records
from workers.manager.orchestrators import moves


def is_idle(task: api.Task) -> bool:
    """Return whether an assigned task is held back, or has been refused its directory."""
    return task.desired_state == api.TaskState.READY or TaskCondition.DATA_WAIT.holds(task.status)


def evict(tx: WriteTx, record: ReplicaData, target_id: str, clock: Clock, rng: Random) -> None:
    """Replace the tasks that use the directory, except for those that can run on the target."""
    found = data_records.tasks_of(tx, record.id) + data_records.users(
        tx, record.id, record.home.node_id
    )
    replace(tx, [task for task in found if _must_leave(task, target_id)], clock, rng)


def _must_leave(task: api.Task, target_id: str) -> bool:
    is_refused = TaskCondition.DATA_WAIT.holds(task.status)
    return bool(task.node_id) and (task.node_id != target_id or is_refused)


def replace(tx: WriteTx, found: Iterable[api.Task], clock: Clock, rng: Random) -> None:
    """Replace tasks without using a restart attempt. A job that has begun is left to finish."""
    for task in filter(None, (tx.tasks.get(task.id) for task in found)):
        if (service := tx.services.get(task.service_id)) is None or not _is_live(task):
            continue
        if not services.is_job(service):
            live = sorted(filter(_is_live, slots.of(tx, service, task)), key=tasks.created)
            moves.stop_and_replace(tx, live, service, clock.now(), rng)
        elif is_idle(task):
            moves.stop_and_replace(tx, [task], service, clock.now(), rng)


def _is_live(task: api.Task) -> bool:
    return tasks.is_wanted_job(task) and not tasks.is_terminal(task)


def repin(tx: WriteTx, replica: str, node_id: str, clock: Clock, rng: Random) -> None:
    """Pin a replica to a node, and stop it elsewhere."""
    service = data_records.find_service(tx, replica)
    if service is None or not affinity.has_pins(service):
        return
    pin = affinity.new_pin(service.id, replica_data.split(replica)[1], node_id)
    if tx.pins.get(pin.id) is None:
        tx.pins.create(pin)
    else:
        pin = tx.pins.copy(pin.id)
        pin.node_id = node_id
        tx.pins.update(pin)
    own = data_records.own_tasks(tx, replica)
    replace(tx, [task for task in own if _must_leave(task, node_id)], clock, rng)


def switch(tx: WriteTx, record: ReplicaData, node_id: str, clock: Clock, rng: Random) -> None:
    """Make a node the replica's home, and supersede all other copies. The caller saves it."""
    others = {copy.node_id for copy in (record.home, *record.copies) if not copy.stale}
    record.superseded[:] = sorted({*others, *record.superseded} - {"", node_id})
    evict(tx, record, node_id, clock, rng)
    record.home.CopyFrom(data_records.copy_on(tx, node_id))
    owners = data_records.services_of(tx, record.id)
    if not all(options.of_service(service.spec).data_name for service in owners):
        repin(tx, record.id, node_id, clock, rng)


def next_stamp(tx: ReadTx, record: ReplicaData, clock: Clock, rng: Random) -> DataStamp:
    """Return a new generation. The time puts it after those that a restored cluster lacks."""
    current = data_records.current_stamp(record)
    known = (current, *(copy.stamp for copy in record.copies))
    inherited = () if data_records.new_name(tx, record) else (stamp.id for stamp in known)
    return DataStamp(
        id=next(filter(None, inherited), "") or ids.new_id(rng),
        generation=max(int(clock.now()), *(stamp.generation + 1 for stamp in known)),
        filled=current.filled,
    )
