"""The transactions that continue, roll back and end a deployment."""

from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote, StackRevision
from swarmd.api.releases import canaries, deployments
from swarmd.store import WriteTx
from workers.manager.control import restore
from workers.manager.deployments import changes, statuses, tracking
from workers.manager.history import migrations, recording, service_history, stack_history
from workers.manager.placement import unfinished_updates

_MAX_WARNINGS: Final = 20
_Update = api.UpdateStatus.UpdateState


def apply(
    tx: WriteTx, deployment: Deployment, decision: tracking.Decision, now: float, rng: Random
) -> None:
    """Apply a decision to a mutable copy of an active deployment."""
    is_rollback = deployment.state == Deployment.ROLLING_BACK
    if isinstance(decision, tracking.Fail):
        fail(tx, deployment, decision, now, rng)
    elif isinstance(decision, tracking.Succeed):
        deployment.warnings.extend(decision.warnings[:_MAX_WARNINGS])
        if deployment.members and deployment.action not in (Deployment.STOP, Deployment.START):
            for stack in deployments.stacks(deployment):
                if _has_confirmed(tx, deployment, stack, now):
                    record_success(tx, stack)
        _enter(tx, deployment, Deployment.ROLLED_BACK if is_rollback else Deployment.SUCCEEDED, now)
    elif is_rollback:
        _restore_checkpoint(tx, deployment, now, rng)
    else:
        changes.apply_pending(tx, deployment, {}, now, rng)


def _has_confirmed(tx: WriteTx, deployment: Deployment, stack: str, now: float) -> bool:
    """Return whether a success shows that the current revision works, with all its services."""
    current = stack_history.list_services(tx, stack)
    if any(service_history.has_failed(tx, service, now) for service in current):
        return False
    if any(migrations.is_outstanding(tx, item) for item in current):
        return False
    changed = (member for member in deployments.current_members(deployment) if member.change)
    if any(
        item.stopped and item.HasField("declared") and not item.declared.stopped for item in changed
    ):
        return False  # a service that stays stopped has not run its new spec
    last = stack_history.read(tx, stack).revisions[-1:]
    if last and last[0].note.origin.client == deployment.id:
        return True
    # Another client may have changed a service that the deployment did not wait for.
    covered = {member.service_id for member in deployments.current_members(deployment)}
    return all(item.id in covered or statuses.is_working(tx, item, now) for item in current)


def fail(
    tx: WriteTx, deployment: Deployment, failure: tracking.Fail, now: float, rng: Random
) -> None:
    """End a deployment, or start its rollback. Raise SwarmError if that is refused."""
    _record_failure(
        tx,
        deployment,
        StackRevision.INTERRUPTED if failure.is_interrupted else StackRevision.FAILED,
    )
    deployment.failures.extend(failure.failures)
    deployment.interrupted = failure.is_interrupted
    if deployment.state == Deployment.ROLLING_BACK:
        deployment.cause += f"; the rollback failed: {failure.cause}"
        _enter(tx, deployment, Deployment.FAILED, now)
        return
    deployment.cause = failure.cause
    # A rollback would undo the other client's change.
    if failure.is_interrupted or not (
        deployment.rollback_on_failure and deployment.checkpoint.revision
    ):
        _enter(tx, deployment, Deployment.FAILED, now)
        return
    _enter(tx, deployment, Deployment.ROLLING_BACK, now)
    _restore_checkpoint(tx, deployment, now, rng)


def abandon(
    tx: WriteTx, deployment: Deployment, decision: tracking.Decision, error: str, now: float
) -> None:
    """End a deployment because the changes that a decision needs were refused."""
    _record_failure(tx, deployment, StackRevision.FAILED)
    if isinstance(decision, tracking.Fail):
        deployment.failures.extend(decision.failures)
        deployment.cause = decision.cause
    cause = deployment.cause
    deployment.cause = f"{cause}; the rollback failed: {error}" if cause else error
    deployment.checkpoint.revision = 0  # another rollback would be refused too
    deployment.rollback_on_failure = False
    _enter(tx, deployment, Deployment.FAILED, now)


def _restore_checkpoint(tx: WriteTx, deployment: Deployment, now: float, rng: Random) -> None:
    """Restore the services, except for running migrations, which a second call restores."""
    earlier = Deployment(rollback_members=deployment.rollback_members).rollback_members
    changed = {member.name for member in deployment.members if member.change and not earlier}
    history = restore.read_stack(tx, deployment.subject, now)
    skipped = {
        name
        for name in changes.running_migrations(tx, deployment.subject)
        if name in changed or restore.changes_service(tx, history, deployment.checkpoint, name)
    }
    restored = changes.restore_stack(
        tx,
        history,
        deployment.checkpoint,
        changes.new_note(deployment, RevisionNote.STACK_ROLLBACK, now),
        rng,
        skipped=skipped,
    )
    members = {member.name: member for member in earlier if not member.pending}
    members |= {item.name: item for item in restored if item.change or item.name not in members}
    del deployment.rollback_members[:]
    deployment.rollback_members.extend(members.values())
    deployment.restored = deployment.checkpoint.revision


def cancel(tx: WriteTx, deployment: Deployment, author: str, now: float) -> None:
    """End a deployment, and pause its updates. Tasks that have started keep running."""
    deployment.cause = "; ".join(filter(None, (deployment.cause, f"cancelled by {author}")))
    _record_failure(tx, deployment, StackRevision.INTERRUPTED)
    for member in deployments.current_members(deployment):
        service = tx.services.get(member.service_id)
        if (
            service is not None
            and member.change
            and service.spec_version.index == member.spec_version
            and not (services.update_paused(service) or canaries.is_active(service))
            and unfinished_updates.is_unfinished(tx, service, now)
        ):
            paused = tx.services.copy(service.id)
            status, is_rollback = paused.update_status, services.rolling_back(service)
            status.state = _Update.ROLLBACK_PAUSED if is_rollback else _Update.PAUSED
            status.message = f"{'rollback' if is_rollback else 'update'} cancelled by {author}"
            if not status.HasField("started_at"):
                status.started_at.CopyFrom(times.timestamp(now))
            tx.services.update(paused)
    _enter(tx, deployment, Deployment.CANCELLED, now)


def _enter(
    tx: WriteTx, deployment: Deployment, state: Deployment.State.ValueType, now: float
) -> None:
    deployment.state = state
    deployment.since.CopyFrom(times.timestamp(now))
    if deployments.stacks(deployment) == [deployment.subject]:
        history = stack_history.read(tx, deployment.subject).revisions
        deployment.revision = history[-1].number if history else 0


def _record_failure(
    tx: WriteTx, deployment: Deployment, outcome: StackRevision.Outcome.ValueType
) -> None:
    """Set the outcome of the deployment's revisions, including its services' own rollbacks."""
    for stack in deployments.stacks(deployment):
        history = stack_history.read(tx, stack)
        is_own, is_changed = False, False
        for revision in history.revisions:
            is_automatic = revision.note.cause == RevisionNote.AUTOMATIC_ROLLBACK
            is_own = revision.note.origin.client == deployment.id or (is_own and is_automatic)
            if is_own and not revision.outcome:
                revision.outcome, is_changed = outcome, True
        if is_changed:
            recording.store_stack(tx, history)


def record_success(tx: WriteTx, stack: str) -> None:
    """Record that the stack's current revision works, even if an earlier attempt failed."""
    history = stack_history.read(tx, stack)
    if history.revisions and history.revisions[-1].outcome != StackRevision.SUCCEEDED:
        history.revisions[-1].outcome = StackRevision.SUCCEEDED
        recording.store_stack(tx, history)
