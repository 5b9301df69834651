"""Stop, start and restart single replicas, and evaluate their progress."""

from random import Random

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.errors import FailedPreconditionError
from swarmd.rules.display import errors
from swarmd.rules.lifecycle import moves, stopping
from swarmd.rules.releases.verdicts import Progress, Verdict
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common import slots
from workers.manager.orchestrators import exited_slots, manual_starts
from workers.manager.orchestrators import moves as move_changes


def select(tx: ReadTx, member: Deployment.Member, service: api.Service, task: api.Task) -> None:
    """Limit a member to the replica of a task."""
    name = service.spec.annotations.name
    if services.is_job(service):
        raise FailedPreconditionError(f"{name} is a job, so name it without a replica")
    if stopping.is_stopped(service.spec):
        raise FailedPreconditionError(f"{name} is stopped: run `swarmd start {name}`")
    hostname = (tx.nodes.get(task.node_id) or api.Node()).description.hostname
    member.name = f"{name}.{task.slot or hostname or task.node_id}"
    _remember(member, task)


def _remember(member: Deployment.Member, task: api.Task) -> None:
    stub = api.Task(id=task.id, slot=task.slot, node_id=task.node_id)
    stub.meta.created_at.CopyFrom(task.meta.created_at)
    member.replica.CopyFrom(stub)


def apply(
    tx: WriteTx, member: Deployment.Member, service: api.Service, now: float, rng: Random
) -> None:
    """Make a member's change, to whichever task its replica has by now."""
    slot = slots.of(tx, service, member.replica)
    wanted = slots.oldest_first(slots.desired(slot))
    down = manual_starts.find_in_slot(tx, service, slot) if slot else None
    if member.change == Deployment.STOP_SERVICE:
        if not exited_slots.stop(tx, slot):
            member.change, member.remark = Deployment.NONE, "is already stopped"
    elif down is not None:
        _remember(member, down)
        manual_starts.start(tx, down, now, rng)
    elif not wanted:
        raise FailedPreconditionError("the replica has no process: try again")
    elif member.change == Deployment.RESTART_SERVICE:
        _remember(member, wanted[0])
        move_changes.request(tx, wanted[0].id, moves.Reason.RESTART)
    else:
        member.change, member.remark = Deployment.NONE, "is not stopped"


def limit_start(
    tx: WriteTx, member: Deployment.Member, service: api.Service, now: float, rng: Random
) -> None:
    """Let a service whose spec has changed run only the member's slots, if it has any."""
    if not member.slots:
        return
    count = service.spec.replicated.replicas
    for task in tx.tasks.find(by.service(service.id)):
        if task.slot > count:  # the orchestrator might remove a started replica instead
            surplus = tx.tasks.copy(task.id)
            surplus.desired_state = api.TaskState.REMOVE
            tx.tasks.update(surplus)
    for number in sorted(set(range(1, count + 1)).difference(member.slots)):
        exited_slots.create_stopped(tx, service, number, now, rng)


def evaluate(tx: ReadTx, member: Deployment.Member, service: api.Service) -> Progress:
    """Return the progress of a start or restart."""
    old, slot = member.replica, slots.of(tx, service, member.replica)
    outcome = moves.outcome(old, slot, tx.nodes.get(old.node_id))
    state, new = outcome.state, outcome.successor
    ended = [t for t in slot if tasks.created(t) > tasks.created(old) and tasks.has_outcome(t)]
    last, reasons = (
        slots.newest(ended) if ended else None,
        tuple(filter(None, [errors.describe(outcome.error)])),
    )
    has_completed = state is moves.State.STOPPED and last and not last.status.err
    if has_completed or (state is moves.State.DONE and new is not None):
        is_final = new is None or tasks.is_terminal(new)
        task_ids = frozenset([new.id] if new else ())
        return Progress(Verdict.CONVERGED, 1, 1, is_final=is_final, task_ids=task_ids)
    if state in (moves.State.WAITING, moves.State.MOVING) and not (
        last and new and moves.keeps_failing(new)
    ):
        return Progress(Verdict.WAITING, 0, 1, reasons=reasons)
    return Progress(
        Verdict.FAILED,
        0,
        1,
        reasons=reasons or ("it did not keep running",),
        is_final=state not in (moves.State.BLOCKED, moves.State.STOPPED),
        failed_task=last,
    )
