"""The stored states of a move, and the transactions between them.

| State | The replica | If the move fails |
|---|---|---|
| CHECKING | Runs on the source | Nothing has changed |
| STOPPING, COPYING | Is not assigned to any node | It starts on the source |
| STARTING | Belongs to the target | It returns to the source, unless it may have run |

The source is marked as stale before the switch, so that no backup of the cluster can revive it.
Whichever node is the home afterwards gets a new generation: the record's `activation`.
"""

from collections import defaultdict
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.data_pb2 import DataMove, ReplicaData
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import moves
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.placement import data_records
from workers.manager.features.data import replicas
from workers.manager.orchestrators import exited_slots

_IDLE: Final = (api.TaskState.NEW, api.TaskState.PENDING, api.TaskState.READY)


def stop(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """Stop the replica, and keep new tasks from using its directory."""
    _require_no_jobs(tx, record)
    replicas.evict(tx, record, "", clock, rng)
    record.move.state = DataMove.STOPPING
    # If the move fails, the target may still have a complete copy, which becomes outdated.
    record.superseded[:] = sorted(
        {*record.superseded, record.move.target.node_id} - {record.home.node_id}
    )


def _require_no_jobs(tx: ReadTx, record: ReplicaData) -> None:
    source_id = record.move.source.node_id
    if not nodes.is_ready(tx.nodes.get(source_id)):
        return
    for task in data_records.users(tx, record.id, source_id):
        is_job = tasks.belongs_to_job(task) or not tasks.belongs_to_service(task)
        if is_job and not replicas.is_idle(task):
            raise FailedPreconditionError(
                f"task {tasks.name(task)} uses the data: try again when it has finished"
            )


def has_stopped(tx: ReadTx, record: ReplicaData) -> bool:
    source = record.move.source
    if not nodes.is_ready(tx.nodes.get(source.node_id)):
        raise FailedPreconditionError(f"node {source.hostname} is down")
    return not data_records.users(tx, record.id, source.node_id)


def finish_rename(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """Hand the home to the new name. The old one keeps its stamp, and so never starts empty."""
    record.move.state, node_id = DataMove.SUCCEEDED, record.home.node_id
    other = data_records.edit(tx, record.move.new_name)
    replicas.switch(tx, other, node_id, clock, rng)
    other.home.stamp.CopyFrom(record.home.stamp)
    if other.id.startswith(f"{record.stack}_"):
        other.stack = record.stack
    data_records.save(tx, other)


def fence(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """Record that the source needs an activation if the move fails from now on."""
    record.activation.CopyFrom(replicas.next_stamp(tx, record, clock, rng))


def switch(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    if record.move.source.node_id != record.move.target.node_id:
        _require_no_jobs(tx, record)
    _hand_over(tx, record, record.move.target.node_id, clock, rng)
    record.move.state, record.move.switched_at = DataMove.STARTING, tx.version


def _hand_over(tx: WriteTx, record: ReplicaData, node_id: str, clock: Clock, rng: Random) -> None:
    stamp = replicas.next_stamp(tx, record, clock, rng)
    if record.move.mode != DataMove.COPY:
        stamp.filled = record.move.mode == DataMove.NO_COPY
    replicas.switch(tx, record, node_id, clock, rng)
    record.activation.CopyFrom(stamp)


def start_error(tx: ReadTx, record: ReplicaData) -> str | None:
    """Return why the replicas did not start on the target, "" if they did, or None if early."""
    if record.activation.id and nodes.is_ready(tx.nodes.get(record.home.node_id)):
        return None
    by_slot = defaultdict(list)
    for task in data_records.tasks_of(tx, record.id):
        if not tasks.belongs_to_job(task):
            by_slot[task.service_id, task.slot].append(task)
    errors = [_slot_error(tx, record.move, slot) for slot in by_slot.values()]
    return next(filter(None, errors), None if None in errors else "")


def _slot_error(tx: ReadTx, move: DataMove, slot: list[api.Task]) -> str | None:
    live, attempts = _live(slot), _since_switch(move, slot)
    if any(tasks.is_running(task) and task.node_id == move.target.node_id for task in live):
        return ""
    is_starting = any(_may_have_run(tx, task) for task in attempts if task in live)
    for task in attempts:
        if task in live:
            if TaskCondition.PINNED.holds(task.status):
                return task.status.err
        elif task.node_id and tasks.has_outcome(task):
            if _may_have_run(tx, task) or not is_starting:
                return "" if tasks.has_completed(task) else moves.describe_failure(task)
        elif task.node_id and live and move.mode == DataMove.COPY:
            # The history may soon lose the fact that it ran, which rules out a return.
            return "its task was replaced; see `swarmctl service ps`"
    return None if live else ""


def _live(found: list[api.Task]) -> list[api.Task]:
    wanted = filter(tasks.is_wanted, found)
    return [task for task in wanted if replica_data.used_by(task) and not tasks.is_terminal(task)]


def _since_switch(move: DataMove, found: list[api.Task]) -> list[api.Task]:
    return [
        task
        for task in found
        if task.node_id in ("", move.target.node_id) and task.meta.version.index >= move.switched_at
    ]


def finish(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """End the move, once the replica has started on the target or failed to."""
    move = record.move
    attempts = _since_switch(move, data_records.tasks_of(tx, record.id))
    if record.home.node_id != move.target.node_id:
        move.state = DataMove.SUCCEEDED  # The target has joined again as another node.
    elif (error := start_error(tx, record)) == "":
        move.state = DataMove.SUCCEEDED
    elif error:
        move.state = DataMove.FAILED
        move.error = f"it did not start on {move.target.hostname}: {error}"
        can_return = move.mode == DataMove.COPY and tx.nodes.get(move.source.node_id) is not None
        on_target = data_records.tasks_on(tx, record.id, move.target.node_id)
        writers = attempts + _since_switch(move, on_target)
        if can_return and not any(_may_have_run(tx, task) for task in writers):
            _hand_over(tx, record, move.source.node_id, clock, rng)
            move.switched_at = 0
            for task in {(task.service_id, task.slot): task for task in attempts}.values():
                if not tasks.belongs_to_job(task):
                    exited_slots.refill(tx, task.id, clock.now(), rng)


def give_up(tx: WriteTx, record: ReplicaData, clock: Clock, rng: Random) -> None:
    """End the move if the replica is held back, for example by a dependency or a breaker."""
    finish(tx, record, clock, rng)
    move, live = record.move, _live(data_records.tasks_of(tx, record.id))
    late = [task for task in live if not tasks.is_running(task)]
    if move.state == DataMove.STARTING and all(task.status.state in _IDLE for task in late):
        command = (
            f"swarmctl explain {late[0].service_annotations.name}" if late else "swarmctl node ls"
        )
        move.state, move.error = DataMove.FAILED, f"it still waits to start: see `{command}`"


def _may_have_run(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the target may have data that the source lacks. Its reports can be late."""
    if not task.node_id or task.status.state == api.TaskState.REJECTED:
        return False
    is_held = task.desired_state == api.TaskState.READY and not tasks.has_started(task)
    return not (is_held and nodes.is_ready(tx.nodes.get(task.node_id)))
