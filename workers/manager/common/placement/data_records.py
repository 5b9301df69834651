"""Read and write `ReplicaData` records, and find the services and tasks that use them."""

import zlib
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.data_pb2 import DataCopy, DataStamp, ReplicaData
from swarmd.rules import labels
from swarmd.rules.runtime import data_stamps, replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx, by

FORMAT: Final = 2


def find_service(tx: ReadTx, replica: str) -> api.Service | None:
    name = replica.partition(".")[0]
    matches = tx.services.find(by.name(name))
    return next((service for service in matches if service.spec.annotations.name == name), None)


def has_directories(service: api.Service | None) -> bool:
    return service is not None and options.of_service(service.spec).data_directory


def services_of(tx: ReadTx, replica: str) -> list[api.Service]:
    """Return the services that name the directory, and the one whose replica owns it."""
    found = list(tx.services.find(by.data(replica)))
    if (owner := find_service(tx, replica)) is not None:
        values = options.of_service(owner.spec)
        found += [owner] if values.data_directory and not values.data_name else []
    return sorted(found, key=lambda service: service.spec.annotations.name)


def resolve(tx: ReadTx, replica: str) -> str:
    """Return the directory that a replica uses, which differs if its service has named data."""
    service = find_service(tx, replica)
    name = options.of_service(service.spec).data_name if service else ""
    return f"{name}.1" if name else replica


def own_tasks(tx: ReadTx, replica: str) -> list[api.Task]:
    """Return the tasks of the replica with this name, oldest first."""
    if (service := find_service(tx, replica)) is None:
        return []
    slot = replica_data.split(replica)[1]
    return sorted(tx.tasks.find(by.slot(service.id, slot)), key=tasks.created)


def tasks_of(tx: ReadTx, replica: str) -> list[api.Task]:
    """Return the tasks of the replicas that have the directory, oldest first."""
    found: list[api.Task] = []
    for service in services_of(tx, replica):
        is_shared = options.of_service(service.spec).data_name
        found += tx.tasks.find(by.service(service.id)) if is_shared else own_tasks(tx, replica)
    return sorted(found, key=tasks.created)


def tasks_on(tx: ReadTx, replica: str, node_id: str) -> list[api.Task]:
    """Return a node's tasks with the directory, including those that have ended."""
    on_node = tx.tasks.find(by.node(node_id)) if node_id else ()
    return [task for task in on_node if replica_data.used_by(task) == replica]


def users(tx: ReadTx, replica: str, node_id: str) -> list[api.Task]:
    """Return the tasks that may be using the directory on a node."""
    return list(filter(tasks.is_assigned, tasks_on(tx, replica, node_id)))


def current_stamp(record: ReplicaData) -> DataStamp:
    return record.activation if record.activation.id else record.home.stamp


def is_stale(record: ReplicaData, copy: DataCopy) -> bool:
    """Return whether the replica is known to have moved on from this copy."""
    current = current_stamp(record)
    if copy.node_id == record.home.node_id and record.activation.id:
        return False
    if copy.node_id in record.superseded and not data_stamps.supersedes(copy.stamp, current):
        return True
    known = (current, *(other.stamp for other in record.copies if not other.stale))
    return copy.stale or any(data_stamps.supersedes(stamp, copy.stamp) for stamp in known)


def candidates(record: ReplicaData) -> list[DataCopy]:
    """Return the reported copies that may be the current one."""
    return [copy for copy in record.copies if not is_stale(record, copy)]


def has_newer_copy(record: ReplicaData) -> bool:
    """Return whether another node has a later generation than the home, as after a restore."""
    others = (copy for copy in candidates(record) if copy.node_id != record.home.node_id)
    return any(data_stamps.supersedes(copy.stamp, current_stamp(record)) for copy in others)


def new_name(tx: ReadTx, record: ReplicaData) -> str:
    """Return the name that the data was handed to, or "" if it still has this one."""

    def has_data(other: ReplicaData) -> bool:
        return any(not copy.missing and copy.stamp.id == stamp_id for copy in candidates(other))

    stamp_id = current_stamp(record).id
    others = () if has_data(record) else tx.data.find(by.data(stamp_id))
    return min((other.id for other in others if has_data(other)), default="")


def stack_of(record: ReplicaData) -> str:
    """Return the stack of the data. If no service has used it yet, only a clear name decides."""
    if record.HasField("stack"):
        return record.stack
    return record.id.partition("_")[0] if record.id.count("_") == 1 else ""


def program_of(spec: api.ServiceSpec) -> int:
    """Return a checksum of the command. It is too short to reveal a password among the words."""
    container = spec.task.container
    return zlib.crc32("\0".join((*container.command, *container.args)).encode()) & 0xFFFF


def copy_on(tx: ReadTx, node_id: str) -> DataCopy:
    node = tx.nodes.get(node_id) or api.Node()
    return DataCopy(node_id=node_id, hostname=node.description.hostname or node_id)


def edit(tx: WriteTx, replica: str) -> ReplicaData:
    """Return a mutable copy of the replica's record, or a new one."""
    if tx.data.get(replica) is None:
        return ReplicaData(id=replica)
    record = tx.data.copy(replica)
    if record.format < FORMAT and any(
        copy.node_id == record.home.node_id for copy in record.copies
    ):
        record.home.stamp.filled = True  # Format 1 lists only the copies that have files.
    return record


def save(tx: WriteTx, record: ReplicaData) -> None:
    """Store a record if it has changed, and delete one that has no directory left."""
    stored, record.format = tx.data.get(record.id), FORMAT
    if specs := [service.spec for service in services_of(tx, record.id)]:
        stacks = (spec.annotations.labels.get(labels.STACK, "") for spec in specs)
        record.stack = max(stacks, key=lambda stack: record.id.startswith(f"{stack}_"))
        record.programs[:] = sorted(set(map(program_of, specs)))
    if not (record.copies or record.home.node_id or record.move.state):
        if stored is not None:
            tx.data.delete(record.id)
    elif stored is None:
        tx.data.create(record)
    elif record != stored:
        tx.data.update(record)
