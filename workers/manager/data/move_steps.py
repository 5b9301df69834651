"""The stored states of a move, and the transactions between them.

| State | The replica | If the move fails |
|---|---|---|
| CHECKING | Runs on the source | Nothing has changed |
| STOPPING, COPYING | Is not assigned to any node | It starts on the source |
| STARTING | Belongs to the target | It returns to the source, unless it may have run |
"""

from random import Random
from typing import Final

from swarmd import api, ids
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.lifecycle import moves
from swarmd.api.protos.data_pb2 import DataMove, MoveDataRequest, ReplicaData
from swarmd.api.runtime import replica_data
from swarmd.api.settings import kinds
from swarmd.clock import Clock
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.store import ReadTx, WriteTx
from workers.manager.data import replicas
from workers.manager.orchestrators import exited_slots
from workers.manager.placement import affinity, data_homes, fit

_IDLE: Final = (api.TaskState.NEW, api.TaskState.PENDING, api.TaskState.READY)


def begin(tx: WriteTx, request: MoveDataRequest, clock: Clock, rng: Random) -> DataMove:
    """Store a new move, or return or cancel the active one."""
    tx.check_readable(replica_data.KIND)
    record = data_homes.edit(tx, request.replica)
    if (target := tx.nodes.get(request.node_id)) is None:
        raise NotFoundError("node", request.node_id)
    if (active := _join_or_cancel(tx, record, request)) is not None:
        return active
    service = _require_replica(tx, record)
    _check_target(service, target)
    move = DataMove(id=ids.new_id(rng), mode=request.mode, target=data_homes.copy_on(tx, target.id))
    if service is not None and not data_homes.has_directories(service):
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
        move.source.CopyFrom(data_homes.copy_on(tx, _require_source(tx, record)))
        if move.source.node_id == target.id:
            move.state = DataMove.SUCCEEDED
            return move
    move.state = DataMove.CHECKING
    record.move.CopyFrom(move)
    data_homes.save(tx, record)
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
    data_homes.save(tx, record)
    return move


def _require_replica(tx: ReadTx, record: ReplicaData) -> api.Service | None:
    """Return the replica's service, or None if its data is orphaned."""
    service = data_homes.find_service(tx, record.id)
    if services.is_per_node(service):
        raise FailedPreconditionError(f"{record.id} is global, so it has data on each node")
    if service is not None and not affinity.has_pins(service):
        raise FailedPreconditionError(
            f"{record.id} is not pinned to a node: run `swarmctl service update --pin"
            f" {service.spec.annotations.name}` first"
        )
    is_known = tx.data.get(record.id) or affinity.pin_of(tx, record.id)
    if not is_known and not data_homes.tasks_of(tx, record.id):
        raise NotFoundError("replica", record.id)
    return service


def _check_target(service: api.Service | None, node: api.Node) -> None:
    name = node.description.hostname or node.id
    if not nodes.can_take_tasks(node):
        raise FailedPreconditionError(
            f"{name} cannot run tasks ({nodes.why_unavailable(node)}): choose an available node"
        )
    if service is not None and not fit.satisfies(service.spec.task, node):
        raise FailedPreconditionError(
            f"{name} does not meet the constraints or platform of {service.spec.annotations.name}:"
            " label the node, or remove the constraint first; the replica stays with its data"
        )
    if service is None or data_homes.has_directories(service):
        _require_support(node)


def _require_support(node: api.Node) -> None:
    if not kinds.reads(node, replica_data.KIND):
        raise FailedPreconditionError(
            f"{node.description.hostname or node.id} cannot move data: upgrade it to swarmd"
            f" {kinds.SINCE[replica_data.KIND]}"
        )


def _require_source(tx: ReadTx, record: ReplicaData) -> str:
    node_id, obstacle = data_homes.locate(tx, record.id, "")
    node = tx.nodes.get(node_id)
    if obstacle:
        raise FailedPreconditionError(f"{record.id} is {obstacle}")
    if node is None or not nodes.is_ready(node):
        problem = f"the node with the data of {record.id} is not available"
        problem = problem if node_id else f"{record.id} has no data yet"
        raise FailedPreconditionError(f"{problem}; {data_homes.advice(record.id)}")
    _require_support(node)
    return node_id


def stop(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """Stop the replica, and keep new tasks from using its directory."""
    _require_no_jobs(tx, record)
    replicas.evict(tx, record.id, "", clock, rng)
    record.move.state = DataMove.STOPPING
    # If the move fails, the target may still have a complete copy, which becomes outdated.
    record.superseded[:] = sorted({*record.superseded, record.move.target.node_id})


def _require_no_jobs(tx: ReadTx, record: ReplicaData) -> None:
    source_id = record.move.source.node_id
    if not nodes.is_ready(tx.nodes.get(source_id)):
        return
    for task in replicas.users(tx, record.id, source_id):
        if tasks.belongs_to_job(task) or not tasks.belongs_to_service(task):
            raise FailedPreconditionError(
                f"task {tasks.name(task)} uses the data: try again when it has finished"
            )


def has_stopped(tx: ReadTx, record: ReplicaData) -> bool:
    source = record.move.source
    if not nodes.is_ready(tx.nodes.get(source.node_id)):
        raise FailedPreconditionError(f"node {source.hostname} is down")
    return not replicas.users(tx, record.id, source.node_id)


def switch(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    _require_no_jobs(tx, record)
    replicas.switch(tx, record, record.move.target.node_id, clock, rng)
    record.move.state, record.move.switched_at = DataMove.STARTING, tx.version


def start_error(tx: ReadTx, record: ReplicaData) -> str | None:
    """Return why the replica did not start on the target, "" if it did, or None if it is early."""
    live, attempts = _live_tasks(tx, record), _since_switch(tx, record)
    if any(tasks.is_running(task) and task.node_id == record.move.target.node_id for task in live):
        return ""
    is_starting = any(_may_have_run(tx, task) for task in attempts if task in live)
    for task in attempts:
        if task in live:
            if TaskCondition.PINNED.holds(task.status):
                return task.status.err
        elif task.node_id and tasks.has_outcome(task):
            if _may_have_run(tx, task) or not is_starting:
                return "" if tasks.has_completed(task) else moves.describe_failure(task)
        elif task.node_id and live:  # The history may soon lose the fact that it ran.
            return "its task was replaced; see `swarmctl service ps`"
    return None if live and not services.is_job(data_homes.find_service(tx, record.id)) else ""


def _live_tasks(tx: ReadTx, record: ReplicaData) -> list[api.Task]:
    wanted = filter(tasks.is_wanted, data_homes.tasks_of(tx, record.id))
    return [task for task in wanted if replica_data.used_by(task) and not tasks.is_terminal(task)]


def _since_switch(tx: ReadTx, record: ReplicaData) -> list[api.Task]:
    return [
        task
        for task in data_homes.tasks_of(tx, record.id)
        if task.node_id in ("", record.move.target.node_id)
        and task.meta.version.index >= record.move.switched_at
    ]


def finish(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """End the move, once the replica has started on the target or failed to."""
    move, attempts = record.move, _since_switch(tx, record)
    if record.home.node_id != move.target.node_id:
        move.state = DataMove.SUCCEEDED  # The target has joined again as another node.
    elif (error := start_error(tx, record)) == "":
        move.state = DataMove.SUCCEEDED
    elif error:
        move.state = DataMove.FAILED
        move.error = f"it did not start on {move.target.hostname}: {error}"
        can_return = move.mode == DataMove.COPY and tx.nodes.get(move.source.node_id) is not None
        if can_return and not any(_may_have_run(tx, task) for task in attempts):
            replicas.switch(tx, record, move.source.node_id, clock, rng)
            move.switched_at = 0
            exited_slots.refill(tx, attempts[-1].id, clock.now(), rng)


def give_up(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """End the move if the replica is held back, for example by a dependency or a breaker."""
    finish(tx, record, clock, rng)
    move, live = record.move, _live_tasks(tx, record)
    if move.state == DataMove.STARTING and all(task.status.state in _IDLE for task in live):
        command = f"swarmctl explain {replica_data.split(record.id)[0]}"
        move.state, move.error = DataMove.FAILED, f"it still waits to start: see `{command}`"


def _may_have_run(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the target may have data that the source lacks. Its reports can be late."""
    if not task.node_id or task.status.state == api.TaskState.REJECTED:
        return False
    is_held = task.desired_state == api.TaskState.READY and not tasks.has_started(task)
    return not (is_held and nodes.is_ready(tx.nodes.get(task.node_id)))
