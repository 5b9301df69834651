"""The store changes that stop a replica and tie it to another node."""

from random import Random

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.runtime import replica_data
from swarmd.clock import Clock
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.orchestrators import moves
from workers.manager.placement import affinity, data_homes


def users(tx: ReadTx, replica: str, node_id: str) -> list[api.Task]:
    """Return the tasks that may be using the replica's directory on a node."""
    assigned = filter(tasks.is_assigned, tx.tasks.find(by.node(node_id)))
    return [task for task in assigned if replica_data.used_by(task) == replica]


def evict(tx: WriteTx, replica: str, target_id: str, clock: Clock, rng: Random) -> None:
    """Replace the replica's tasks on other nodes than the target, without a restart attempt."""
    service = data_homes.find_service(tx, replica)
    live = [
        t
        for t in data_homes.tasks_of(tx, replica)
        if tasks.is_wanted_job(t) and not tasks.is_terminal(t)
    ]
    if service is None or services.is_job(service):
        return
    if any(task.node_id not in ("", target_id) for task in live):
        moves.stop_and_replace(tx, live, service, clock.now(), rng)


def repin(tx: WriteTx, replica: str, node_id: str, clock: Clock, rng: Random) -> None:
    """Pin a replica to a node, and stop it elsewhere."""
    service = data_homes.find_service(tx, replica)
    if service is None or not affinity.has_pins(service):
        return
    pin = affinity.new_pin(service.id, replica_data.split(replica)[1], node_id)
    if tx.pins.get(pin.id) is None:
        tx.pins.create(pin)
    else:
        pin = tx.pins.copy(pin.id)
        pin.node_id = node_id
        tx.pins.update(pin)
    evict(tx, replica, node_id, clock, rng)


def switch(tx: WriteTx, record: ReplicaData, node_id: str, clock: Clock, rng: Random) -> None:
    """Make a node the replica's home, and supersede all other copies. The caller saves it."""
    others = {copy.node_id for copy in (record.home, *record.copies) if not copy.stale}
    record.superseded[:] = sorted({*others, *record.superseded} - {"", node_id})
    record.home.CopyFrom(data_homes.copy_on(tx, node_id))
    if data_homes.has_directories(data_homes.find_service(tx, record.id)):
        repin(tx, record.id, node_id, clock, rng)
