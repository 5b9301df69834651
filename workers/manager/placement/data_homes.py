"""The node on which a data directory may be used, according to its `ReplicaData` record.

Invariant: a replica is not assigned to a node without its data while another node has a copy that
the operator has not given up.
"""

from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import DataCopy, DataMove, ReplicaData
from swarmd.api.runtime import replica_data
from swarmd.api.settings import kinds, options
from swarmd.store import ReadTx, WriteTx, by

FORMAT: Final = 1


def locate(tx: ReadTx, replica: str, pinned_to: str) -> tuple[str, str]:
    """Return the node that a replica requires, if any, and why it cannot start there yet."""
    if (record := tx.data.get(replica)) is None:
        return pinned_to, ""
    node_id = record.home.node_id or pinned_to
    if record.move.state in (DataMove.STOPPING, DataMove.COPYING):
        target = record.move.target.hostname
        return node_id, TaskCondition.WAITING.text(f"the data of {replica} to move to {target}")
    copies = candidates(record)
    if not node_id:
        copies = copies or list(record.copies)
        if len(copies) == 1 and not copies[0].stale:
            return copies[0].node_id, ""
    elif not _lacks_data(tx, record, node_id):
        return node_id, ""
    if not copies:
        return node_id, ""
    hosts = " or ".join(sorted(copy.hostname for copy in copies))
    message = f"its data, which may be on {hosts}; {advice(replica)}"
    return node_id or copies[0].node_id, TaskCondition.PINNED.text(message)


def candidates(record: ReplicaData) -> list[DataCopy]:
    """Return the reported copies that may be the current one."""
    return [
        copy for copy in record.copies if not copy.stale and copy.node_id not in record.superseded
    ]


def is_outdated(tx: ReadTx, replica: str, node_id: str) -> bool:
    """Return whether the replica has moved away from a node."""
    record = tx.data.get(replica) or ReplicaData()
    return node_id in (*record.superseded, *(copy.node_id for copy in record.copies if copy.stale))


def _lacks_data(tx: ReadTx, record: ReplicaData, node_id: str) -> bool:
    node = tx.nodes.get(node_id)
    if node is None or not kinds.reads(node, replica_data.KIND):
        return False
    return all(copy.node_id != node_id for copy in candidates(record))


def describe_wait(tx: ReadTx, replica: str, hostname: str, reason: str) -> str:
    """Explain that the node with a replica's data cannot run a task, and name the remedy."""
    if (record := tx.data.get(replica)) is None or not record.home.node_id:
        return f"{hostname} ({reason}); see `swarmctl data move --help`"
    is_reachable = nodes.is_ready(tx.nodes.get(record.home.node_id))
    remedy = f"to move its data: swarmctl data move {replica} NODE"
    return f"{record.home.hostname} ({reason}); {remedy if is_reachable else advice(replica)}"


def advice(replica: str) -> str:
    return (
        f"to use the data on a node: swarmctl data move --no-copy {replica} NODE, or --empty to"
        " start without it"
    )


def find_service(tx: ReadTx, replica: str) -> api.Service | None:
    name = replica.partition(".")[0]
    matches = tx.services.find(by.name(name))
    return next((service for service in matches if service.spec.annotations.name == name), None)


def tasks_of(tx: ReadTx, replica: str) -> list[api.Task]:
    """Return the replica's own tasks, oldest first."""
    if (service := find_service(tx, replica)) is None:
        return []
    slot = replica_data.split(replica)[1]
    return sorted(tx.tasks.find(by.slot(service.id, slot)), key=tasks.created)


def has_directories(service: api.Service | None) -> bool:
    return service is not None and options.of_service(service.spec).data_directory


def copy_on(tx: ReadTx, node_id: str) -> DataCopy:
    node = tx.nodes.get(node_id) or api.Node()
    return DataCopy(node_id=node_id, hostname=node.description.hostname or node_id)


def edit(tx: WriteTx, replica: str) -> ReplicaData:
    """Return a mutable copy of the replica's record, or a new one."""
    if tx.data.get(replica) is None:
        return ReplicaData(id=replica, format=FORMAT)
    return tx.data.copy(replica)


def save(tx: WriteTx, record: ReplicaData) -> None:
    """Store a record if it has changed, and delete one that has no directory left."""
    stored = tx.data.get(record.id)
    if not (record.copies or record.home.node_id or record.move.state):
        if stored is not None:
            tx.data.delete(record.id)
    elif stored is None:
        tx.data.create(record)
    elif record != stored:
        tx.data.update(record)


def claim(tx: WriteTx, replica: str, node_id: str, *, is_running: bool) -> None:
    """Record a replica's first home, or a new one that an older manager has started it on."""
    if kinds.unaware(replica_data.KIND, tx.nodes.find(by.role(api.NodeRole.MANAGER))):
        return
    record = edit(tx, replica)
    if is_running or not record.home.node_id:
        record.home.CopyFrom(copy_on(tx, node_id))
        save(tx, record)
