"""Record the directories that nodes report, list them, and forget deleted ones."""

from random import Random

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.protos.data_pb2 import (
    DataCopy,
    DataDirectory,
    DataMove,
    DataStamp,
    ReplicaData,
    ReportDataRequest,
)
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError
from swarmd.rules.runtime import data_stamps, replica_data
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.placement import affinity, data_homes, data_records
from workers.manager.features.data import replicas


def apply_report(
    tx: WriteTx, replica: str, *, node_id: str, report: ReportDataRequest, clock: Clock, rng: Random
) -> None:
    """Update one record from a node's complete list of directories."""
    record, copy = data_records.edit(tx, replica), data_records.copy_on(tx, node_id)
    if replica in report.copies:
        details = report.copies[replica]
        copy.MergeFrom(DataCopy(stale=details.stale, stamp=details.stamp, missing=details.missing))
        _add(tx, record, copy, clock, rng, is_first=report.is_first)
    else:
        _drop(record, {node_id})
    data_records.save(tx, record)
    if data_records.has_newer_copy(record):
        replicas.evict(tx, record, "", clock, rng)


def _add(
    tx: WriteTx, record: ReplicaData, copy: DataCopy, clock: Clock, rng: Random, *, is_first: bool
) -> None:
    node_id, home = copy.node_id, record.home
    if not home.node_id and (pin := affinity.pin_of(tx, record.id)):
        data_homes.set_home(tx, record, pin.node_id)
    former = {other.node_id for other in record.copies if _is_former(tx, other, copy)}
    is_old = any(
        other.node_id in record.superseded and _is_lost(tx, other.node_id)
        for other in _namesakes(tx, record, copy)
    ) or (not copy.stale and data_stamps.supersedes(home.stamp, copy.stamp))
    if is_first and _succeeds_home(tx, record, copy):
        replicas.switch(tx, record, node_id, clock, rng)
    elif is_old and node_id != home.node_id:
        record.superseded[:] = sorted({*record.superseded, node_id})
    _drop(record, former | {node_id})
    record.copies.append(copy)
    record.copies.sort(key=lambda entry: entry.node_id)
    if home.node_id == node_id:
        home.hostname, home.tentative = copy.hostname, False
        if not data_stamps.mismatch(copy.stamp, home.stamp):
            home.stamp.CopyFrom(copy.stamp)


def confirm_report(tx: WriteTx, node_id: str) -> None:
    """Record that the node's report after a restore has been stored."""
    node = tx.nodes.copy(node_id)
    node.unreported_since = 0
    tx.nodes.update(node)


def _superseded_by_move(record: ReplicaData) -> list[DataCopy]:
    """Return the outdated end of the last move, whose node may never have reported its copy."""
    move = record.move
    ends = [move.source] if move.state == DataMove.SUCCEEDED else [move.source, move.target]
    return [copy for copy in ends if copy.node_id in record.superseded]


def _namesakes(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> list[DataCopy]:
    """Return the known copies, apart from the home, that a reported one may be.

    Hostnames are reused, so they count only if the stamps leave the question open.
    """
    home, current = record.home, data_records.current_stamp(record)
    may_be_home = home.hostname == copy.hostname or _is_lost(tx, home.node_id)
    if may_be_home and current.id and not data_stamps.mismatch(copy.stamp, current):
        return []
    return [
        other
        for other in (*record.copies, *_superseded_by_move(record))
        if other.node_id != home.node_id and other.hostname == copy.hostname
        if not copy.stamp.id or other.stamp.id in ("", copy.stamp.id)
    ]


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
    if copy.stale or home.node_id in ("", copy.node_id) or not _has_data(copy, home.stamp):
        return False
    if record.activation.id and not _is_former(tx, home, copy):
        return False
    known = (*record.superseded, *(other.node_id for other in record.copies))
    if copy.node_id in known or _namesakes(tx, record, copy):
        return False
    return tx.nodes.get(home.node_id) is None or _is_former(tx, home, copy)


def _has_data(copy: DataCopy, expected: DataStamp) -> bool:
    """Return whether a copy exists, and is neither foreign nor older than expected."""
    # Files that were restored without their stamp have just got a new one.
    is_restored = copy.stamp.id != expected.id and copy.stamp.generation <= 1
    is_restored &= not copy.stamp.used_at and copy.stamp.filled
    return not copy.missing and (is_restored or not data_stamps.mismatch(copy.stamp, expected))


def _drop(record: ReplicaData, node_ids: set[str]) -> None:
    for copy in [copy for copy in record.copies if copy.node_id in node_ids]:
        record.copies.remove(copy)


def _clear_home(record: ReplicaData, node_id: str) -> None:
    if record.home.node_id in ("", node_id) and record.move.state not in replica_data.ACTIVE:
        record.ClearField("home")
        record.ClearField("move")
        record.ClearField("activation")


def copies(record: ReplicaData) -> list[DataCopy]:
    """Return the home, even if its node has not reported it, and then the other copies."""
    by_node = {copy.node_id: copy for copy in (record.home, *record.copies) if copy.node_id}
    return list(by_node.values())


def listed_copies(tx: ReadTx, record: ReplicaData) -> list[DataCopy]:
    """Omit the home of renamed data, which only keeps the old name from starting empty."""
    return list(record.copies) if data_records.new_name(tx, record) else copies(record)


def describe(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> DataDirectory:
    return DataDirectory(
        replica=record.id,
        node_id=copy.node_id,
        hostname=copy.hostname,
        state=_state(tx, record, copy),
        stamp=copy.stamp,
        stack=data_records.stack_of(record),
        error="missing" if copy.missing else "",
        in_use=nodes.is_ready(tx.nodes.get(copy.node_id))
        and any(map(tasks.is_running, data_records.users(tx, record.id, copy.node_id))),
    )


def _state(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> str:
    if data_records.is_stale(record, copy):
        return "stale"
    if record.move.state in replica_data.ACTIVE and copy.node_id == record.home.node_id:
        return "moving"
    owners = [
        item for item in data_records.services_of(tx, record.id) if _uses(tx, item, record.id)
    ]
    if any(map(services.is_per_node, owners)):
        return "current" if tx.nodes.get(copy.node_id) else "orphaned"
    if not owners:
        return "orphaned"
    if copy.node_id == record.home.node_id:
        return "current"
    return "newest" if data_stamps.supersedes(copy.stamp, record.home.stamp) else "unused"


def _uses(tx: ReadTx, service: api.Service, replica: str) -> bool:
    """Return False if the directory belongs to a replica that was scaled away."""
    is_declared = replica in replica_data.directories_of(service.spec)
    return is_declared or any(map(tasks.is_wanted, data_records.tasks_of(tx, replica)))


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
        for task in data_records.tasks_of(tx, replica)
        if not (tasks.belongs_to_job(task) and tasks.is_terminal(task))
    )
    if is_wanted and _state(tx, record, copy) == "current":
        service = " ".join(s.spec.annotations.name for s in data_records.services_of(tx, replica))
        raise FailedPreconditionError(
            f"{replica} uses its data on {copy.hostname}: run `swarmd stop {service}` first"
        )
    if _may_be_only_copy(tx, record, copy):
        raise FailedPreconditionError(
            f"the copy of {replica} on {copy.hostname} may be the only one, because the current"
            f" copy's node {record.home.node_id} is down or removed: use it with"
            f" `swarmctl data move --no-copy --allow-stale {replica} {copy.node_id}`, or delete the"
            " current copy first"
        )
    return copy


def _may_be_only_copy(tx: ReadTx, record: ReplicaData, copy: DataCopy) -> bool:
    """Return whether a copy has the data of a lost home, even if it is marked as stale."""
    home_id = record.home.node_id
    if not home_id or not _is_lost(tx, home_id) or _is_lost(tx, copy.node_id):
        return False
    return _has_data(copy, data_records.current_stamp(record))


def forget(tx: WriteTx, replica: str, node_id: str) -> None:
    """Remove a deleted directory from its record, and release the replica if it was its home."""
    record = data_records.edit(tx, replica)
    if record.home.node_id == node_id and data_records.users(tx, replica, node_id):
        return  # It was deployed during the deletion, and has a new directory there.
    if record.home.node_id == node_id and record.home.stamp.id:
        _forget_former_names(tx, record)
    _drop(record, {node_id})
    _clear_home(record, node_id)
    if node_id in record.superseded:
        record.superseded.remove(node_id)
    if (pin := affinity.pin_of(tx, replica)) and pin.node_id == node_id:
        tx.pins.delete(pin.id)
    data_records.save(tx, record)


def _forget_former_names(tx: WriteTx, record: ReplicaData) -> None:
    for other in tx.data.find():
        is_same = other.id != record.id and other.home.stamp.id == record.home.stamp.id
        if is_same and not (
            data_records.candidates(other) or data_records.services_of(tx, other.id)
        ):
            former = data_records.edit(tx, other.id)
            _clear_home(former, former.home.node_id)
            data_records.save(tx, former)
