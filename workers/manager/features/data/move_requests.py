"""Check a request to move, choose or rename a data directory, and store it."""

from random import Random

from swarmd import api
from swarmd.api import nodes, services
from swarmd.api.protos.data_pb2 import DataMove, MoveDataRequest, ReplicaData
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.placement import affinity, data_homes, data_records, data_targets
from workers.manager.features.data import replicas


def begin(tx: WriteTx, request: MoveDataRequest, clock: Clock, rng: Random) -> DataMove:
    """Store a new move, or return or cancel the active one."""
    record = data_records.edit(tx, request.replica)
    if request.mode == DataMove.RENAME:
        return _begin_rename(tx, record, request.new_name, rng)
    if (target := tx.nodes.get(request.node_id)) is None:
        raise NotFoundError("node", request.node_id)
    if (active := _join_or_cancel(tx, record, request)) is not None:
        return active
    owners = _require_replica(tx, record)
    _refuse(data_targets.why_unfit(owners, target))
    if request.mode == DataMove.NO_COPY and not request.allow_stale:
        _refuse_stale(record, target.id)
    move = DataMove(
        id=ids.new_id(rng), mode=request.mode, target=data_records.copy_on(tx, target.id)
    )
    if not all(map(data_records.has_directories, owners)):
        if request.mode == DataMove.COPY:
            raise FailedPreconditionError(
                f"{record.id} has no data directory, and its other files cannot be copied: stop it,"
                f" copy them to {move.target.hostname}, and use --no-copy"
            )
        replicas.repin(tx, record.id, target.id, clock, rng)
        move.state = DataMove.SUCCEEDED
        return move
    move.source.CopyFrom(record.home)
    if request.mode == DataMove.COPY:
        move.source.CopyFrom(data_records.copy_on(tx, _require_source(tx, record)))
        if move.source.node_id == target.id:
            move.state = DataMove.SUCCEEDED
            return move
        if record.home.node_id != move.source.node_id:
            data_homes.set_home(tx, record, move.source.node_id)
    move.state = DataMove.CHECKING
    record.move.CopyFrom(move)
    data_records.save(tx, record)
    return move


def _refuse_stale(record: ReplicaData, node_id: str) -> None:
    for copy in record.copies:
        if copy.node_id == node_id and data_records.is_stale(record, copy):
            raise FailedPreconditionError(
                f"the copy of {record.id} on {copy.hostname} is stale, so it lacks the latest"
                " changes: compare the copies with `swarmctl data ls`, or add --allow-stale"
            )


def _begin_rename(tx: WriteTx, record: ReplicaData, new_name: str, rng: Random) -> DataMove:
    if tx.data.get(record.id) is None:
        raise NotFoundError("data directory", record.id)
    if record.move.state in replica_data.ACTIVE:
        if record.move.new_name == new_name:
            return record.move
        raise FailedPreconditionError(f"{record.id} is being moved: try again afterwards")
    if data_records.new_name(tx, record) == new_name:
        return DataMove(state=DataMove.SUCCEEDED)
    other = tx.data.get(new_name) or ReplicaData()
    for copy in data_records.candidates(other):
        if not copy.missing:
            raise FailedPreconditionError(
                f"{new_name} already has a directory: stop its services, and delete it with"
                f" `swarmctl data rm {new_name} {copy.hostname}`"
            )
    source = data_records.copy_on(tx, _require_source(tx, record))
    if not record.home.node_id:
        data_homes.set_home(tx, record, source.node_id)
    move = DataMove(
        id=ids.new_id(rng),
        mode=DataMove.RENAME,
        state=DataMove.CHECKING,
        source=source,
        target=source,
        new_name=new_name,
    )
    record.move.CopyFrom(move)
    data_records.save(tx, record)
    return move


def _join_or_cancel(tx: WriteTx, record: ReplicaData, request: MoveDataRequest) -> DataMove | None:
    move = record.move
    is_same = (move.target.node_id, move.mode) == (request.node_id, request.mode)
    if move.state in replica_data.ACTIVE and is_same:
        return move
    if move.state not in replica_data.BEFORE_SWITCH:
        return None
    if request.node_id != move.source.node_id:
        raise FailedPreconditionError(
            f"{record.id} is being moved to {move.target.hostname}: wait, or cancel that with"
            f" `swarmctl data move {record.id} {move.source.hostname}`"
        )
    move.state = DataMove.CANCELLED
    data_records.save(tx, record)
    return move


def _require_replica(tx: ReadTx, record: ReplicaData) -> list[api.Service]:
    """Return the services that move with the replica, which are none if its data is orphaned."""
    owners, is_known = data_records.services_of(tx, record.id), tx.data.get(record.id) is not None
    if not (owners or is_known) and (name := data_records.resolve(tx, record.id)) != record.id:
        raise FailedPreconditionError(f"{record.id} shares the directory {name}: move that instead")
    service = data_records.find_service(tx, record.id)
    if not owners and service is not None and not data_records.has_directories(service):
        owners = [service]
    for service in owners:
        if services.is_per_node(service):
            raise FailedPreconditionError(f"{record.id} is global, so it has data on each node")
        if not affinity.has_pins(service):
            raise FailedPreconditionError(
                f"{record.id} is not pinned to a node: run `swarmctl service update --pin"
                f" {service.spec.annotations.name}` first"
            )
        is_known |= record.id in replica_data.directories_of(service.spec)
    if not (is_known or affinity.pin_of(tx, record.id) or data_records.own_tasks(tx, record.id)):
        raise NotFoundError("replica", record.id)
    return owners


def _refuse(reason: str) -> None:
    if reason:
        raise FailedPreconditionError(reason)


def _require_source(tx: ReadTx, record: ReplicaData) -> str:
    node_id, obstacle = data_homes.locate(tx, record.id, "")
    node = tx.nodes.get(node_id)
    if obstacle:
        raise FailedPreconditionError(f"{record.id} is {obstacle}")
    if node is None or not nodes.is_ready(node):
        problem = f"the node with the data of {record.id} is not available"
        problem = problem if node_id else f"{record.id} has no data yet"
        raise FailedPreconditionError(f"{problem}; {data_homes.remedy(tx, record)}")
    _refuse(data_targets.why_unsupported(node))
    return node_id
