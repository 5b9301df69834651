"""Record the directories that nodes report, list them, and forget deleted ones."""

from random import Random

from swarmd.api import nodes, services, tasks
from swarmd.api.lifecycle import stopping
from swarmd.api.protos.data_pb2 import DataCopy, DataDirectory, ReplicaData, ReportDataRequest
from swarmd.api.runtime import replica_data
from swarmd.clock import Clock
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError
from swarmd.store import ReadTx, WriteTx
from workers.manager.data import replicas
from workers.manager.placement import affinity, data_homes


def apply_report(
    tx: WriteTx, replica: str, *, node_id: str, report: ReportDataRequest, clock: Clock, rng: Random
) -> None:
    """Update one record from a node's complete list of directories."""
    record, copy = data_homes.edit(tx, replica), data_homes.copy_on(tx, node_id)
    if replica not in report.directories:
        _drop(record, {node_id})
        if not record.copies and data_homes.find_service(tx, replica) is None:
            _clear_home(record, node_id)  # The operator has deleted the directory by hand.
    else:
        copy.stale = report.directories[replica]
        if not record.home.node_id and (pin := affinity.pin_of(tx, replica)):
            record.home.CopyFrom(data_homes.copy_on(tx, pin.node_id))
        known = (*copies(record), *_superseded_by_move(record))
        former = {other.node_id for other in known if _is_former(tx, other, copy)}
        if report.is_first and _succeeds_home(tx, record, copy):
            replicas.switch(tx, record, node_id, clock, rng)
        elif former.intersection(record.superseded) and node_id != record.home.node_id:
            record.superseded[:] = sorted({*record.superseded, node_id})
        _drop(record, former | {node_id})
        record.copies.append(copy)
        record.copies.sort(key=lambda entry: entry.node_id)
        if record.home.node_id == node_id:
            record.home.hostname = copy.hostname
    data_homes.save(tx, record)


def _superseded_by_move(record: ReplicaData) -> list[DataCopy]:
    """Return the outdated end of the last move, whose node may never have reported its copy."""
    ends = (record.move.source, record.move.target)
    return [copy for copy in ends if copy.node_id in record.superseded]


def _is_former(tx: ReadTx, other: DataCopy, copy: DataCopy) -> bool:
    """Return whether `other` is on a node that the host of `copy` was before it joined again."""
    return other.hostname == copy.hostname and _is_lost(tx, other.node_id)


def _is_lost(tx: ReadTx, node_id: str) -> bool:
    node = tx.nodes.get(node_id)
    return node is None or nodes.is_down(node)


def _succeeds_home(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> bool:
    """Return whether a node has arrived with the data of a home that is gone.

    A copy that was already known may be older, so only the operator may choose it.
    """
    home = record.home
    if copy.stale or home.node_id in ("", copy.node_id):
        return False
    is_known = copy.node_id in record.superseded or any(
        other.node_id == copy.node_id or other.hostname == copy.hostname
        for other in (*record.copies, *_superseded_by_move(record))
        if other.node_id != home.node_id
    )
    return not is_known and (tx.nodes.get(home.node_id) is None or _is_former(tx, home, copy))


def _drop(record: ReplicaData, node_ids: set[str]) -> None:
    for copy in [copy for copy in record.copies if copy.node_id in node_ids]:
        record.copies.remove(copy)


def _clear_home(record: ReplicaData, node_id: str) -> None:
    if record.home.node_id in ("", node_id) and record.move.state not in replica_data.ACTIVE:
        record.ClearField("home")
        record.ClearField("move")


def copies(record: ReplicaData) -> list[DataCopy]:
    """Return the home, even if its node has not reported it, and then the other copies."""
    by_node = {copy.node_id: copy for copy in (record.home, *record.copies) if copy.node_id}
    return list(by_node.values())


def describe(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> DataDirectory:
    return DataDirectory(
        replica=record.id,
        node_id=copy.node_id,
        hostname=copy.hostname,
        state=_state(tx, record, copy),
    )


def _state(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> str:
    service = data_homes.find_service(tx, record.id)
    if copy.stale or copy.node_id in record.superseded:
        return "stale"
    if record.move.state in replica_data.ACTIVE and copy.node_id == record.home.node_id:
        return "moving"
    if service is None or not data_homes.has_directories(service):
        return "orphaned"
    slot = replica_data.split(record.id)[1]
    if services.is_per_node(service):
        return "orphaned" if slot or tx.nodes.get(copy.node_id) is None else "current"
    count = stopping.started(service.spec).replicated.replicas
    is_scaled_down = services.is_replicated(service) and not 0 < slot <= count
    if is_scaled_down and not any(map(tasks.is_wanted, data_homes.tasks_of(tx, record.id))):
        return "orphaned"
    return "current" if copy.node_id == record.home.node_id else "unused"


def find_removable(tx: ReadTx, replica: str, node: str) -> DataCopy:
    """Return the copy on a node with this ID or hostname. Raise if it must not be deleted now."""
    record = tx.data.get(replica) or ReplicaData()
    matches = [copy for copy in copies(record) if node in (copy.node_id, copy.hostname)]
    if not matches:
        raise NotFoundError("data directory", f"{replica} on {node}")
    if len(matches) > 1:
        choices = ", ".join(f"{copy.node_id} ({_state(tx, record, copy)})" for copy in matches)
        raise InvalidArgumentError(f"several nodes are named {node}: use one of the IDs {choices}")
    if record.move.state in replica_data.ACTIVE:
        raise FailedPreconditionError(
            f"{replica} is being moved: try again when the move has ended"
        )
    (copy,) = matches
    is_wanted = any(
        tasks.is_wanted_job(task) and task.node_id in ("", copy.node_id)
        for task in data_homes.tasks_of(tx, replica)
        if not (tasks.belongs_to_job(task) and tasks.is_terminal(task))
    )
    if is_wanted and _state(tx, record, copy) == "current":
        service = replica_data.split(replica)[0]
        raise FailedPreconditionError(
            f"{replica} uses its data on {copy.hostname}: run `swarmctl service stop {service}`"
            " first"
        )
    return copy


def forget(tx: WriteTx, replica: str, node_id: str) -> None:
    """Remove a deleted directory from its record, and release the replica if it was its home."""
    record = data_homes.edit(tx, replica)
    if record.home.node_id == node_id and replicas.users(tx, replica, node_id):
        return  # It was deployed during the deletion, and has a new directory there.
    _drop(record, {node_id})
    _clear_home(record, node_id)
    if node_id in record.superseded:
        record.superseded.remove(node_id)
    if (pin := affinity.pin_of(tx, replica)) and pin.node_id == node_id:
        tx.pins.delete(pin.id)
    data_homes.save(tx, record)
