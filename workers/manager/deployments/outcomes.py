"""The transactions that continue, roll back and end a deployment."""

from collections.abc import Collection, Iterable, Mapping
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackRevision
from swarmd.rules.releases import deployments, payload_versions
from swarmd.store import WriteTx, by
from workers.manager.common.history import (
    migrations,
    recording,
    retention,
    secret_rotation,
    stack_history,
    verdict,
)
from workers.manager.control import restore
from workers.manager.deployments import (
    build_tasks,
    changes,
    halting,
    program_changes,
    pruning,
    restoration,
    staging,
    statuses,
    steps,
    tracking,
)
from workers.manager.orchestrators import start_order

_MAX_WARNINGS: Final = 20


def apply(
    tx: WriteTx, deployment: Deployment, decision: tracking.Decision, now: float, rng: Random
) -> None:
    """Apply a decision to a mutable copy of an active deployment."""
    is_rollback = deployment.state == Deployment.ROLLING_BACK
    if deployment.ending:
        _end(tx, deployment, deployment.ending, now, rng)
    elif isinstance(decision, tracking.Fail):
        fail(tx, deployment, decision, now, rng)
    elif isinstance(decision, tracking.Succeed) and deployment.action == Deployment.REMOVAL:
        deployment.warnings.extend(decision.warnings[:_MAX_WARNINGS])
        for error in decision.leftovers[:_MAX_WARNINGS]:
            deployment.failures.add(message=error)
            deployment.cause = deployment.cause or error
        _enter(tx, deployment, Deployment.FAILED if deployment.cause else Deployment.SUCCEEDED, now)
    elif isinstance(decision, tracking.Succeed):
        if not pruning.delete_pruned(tx, deployment, now):
            return
        deployment.warnings.extend(decision.warnings[:_MAX_WARNINGS])
        if deployment.members and deployment.action not in deployments.OPERATIONS:
            for stack in deployments.stacks(deployment):
                _confirm_own(tx, deployment, stack, now)
        _enter(tx, deployment, Deployment.ROLLED_BACK if is_rollback else Deployment.SUCCEEDED, now)
    elif is_rollback:
        _restore_checkpoint(tx, deployment, now, rng)
    else:
        steps.apply_pending(tx, deployment, staging.read(tx, deployment), now, rng)


def confirm(tx: WriteTx, stack: str, note: RevisionNote, now: float, seen: Collection[str]) -> None:
    """Record a success if each service works. A deployment has just `seen` some converge."""
    for service in stack_history.list_services(tx, stack):
        if verdict.is_failing(tx, service, now) or migrations.is_outstanding(tx, service):
            return
        if service.id in seen:
            continue
        if verdict.is_bad(tx, service, now) or not statuses.has_converged(tx, service, now):
            return
    _record_success(tx, stack, note)


def _confirm_own(tx: WriteTx, deployment: Deployment, stack: str, now: float) -> None:
    members = deployments.current_members(deployment)
    if any(
        item.change and item.stopped and item.HasField("declared") and not item.declared.stopped
        for item in members
    ):
        return  # a service that stays stopped has not run its new spec
    seen = {member.service_id for member in members}
    # Otherwise, another client may have changed a service that the deployment did not wait for.
    for last in stack_history.read(tx, stack).revisions[-1:]:
        if last.note.origin.client == deployment.id:
            seen.update(member.service_id for member in last.members.values())
    confirm(tx, stack, changes.new_note(deployment, RevisionNote.UPDATE, now), now, seen)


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
        _end(tx, deployment, Deployment.FAILED, now, rng)
        return
    deployment.cause = failure.cause
    if deployment.action == Deployment.REMOVAL and not failure.is_interrupted:
        deployment.detached, deployment.timeout_seconds = True, 0  # it removes the rest at once
        return
    # A rollback would undo the other client's change.
    if failure.is_interrupted or not (
        deployment.rollback_on_failure and deployment.checkpoint.revision
    ):
        _end(tx, deployment, Deployment.FAILED, now, rng)
        return
    _enter(tx, deployment, Deployment.ROLLING_BACK, now)
    if deployment.action == Deployment.SERVICE_CHANGE:
        program_changes.roll_back(tx, deployment, now)
    else:
        _restore_checkpoint(tx, deployment, now, rng)


def abandon(
    tx: WriteTx, deployment: Deployment, decision: tracking.Decision, error: str, now: float
) -> None:
    """End a deployment because the changes that a decision needs were refused."""
    if deployment.next_step and isinstance(decision, tracking.Continue) and not deployment.cause:
        deployment.cause = error  # A staged spec was refused. The next check starts the rollback.
        return
    _record_failure(tx, deployment, StackRevision.FAILED)
    if deployment.ending:
        deployment.warnings.append(f"its updates continue, because they cannot be paused: {error}")
        _enter(tx, deployment, deployment.ending, now)
        return
    if isinstance(decision, tracking.Fail):
        deployment.failures.extend(decision.failures)
        deployment.cause = decision.cause
    cause = deployment.cause
    deployment.cause = f"{cause}; the rollback failed: {error}" if cause else error
    deployment.checkpoint.revision = 0  # another rollback would be refused too
    deployment.rollback_on_failure = False
    deployment.ending = Deployment.FAILED


def _restore_checkpoint(tx: WriteTx, deployment: Deployment, now: float, rng: Random) -> None:
    """Restore the services, except for running migrations, which a second call restores."""
    earlier = Deployment(rollback_members=deployment.rollback_members).rollback_members
    applied = (member for member in deployment.members if member.change and not member.pending)
    changed = {member.name for member in applied if not earlier}
    history = restore.read_stack(tx, deployment.subject, now)
    target = restore.get_revision(history, deployment.checkpoint.revision)
    originals = restore.members_of(tx, target, {})  # The restoration may prune them.
    skipped = {
        name
        for name in changes.running_migrations(tx, deployment.subject)
        if name in changed or restore.changes_service(tx, history, deployment.checkpoint, name)
    }
    restored = restoration.restore_stack(
        tx,
        history,
        deployment.checkpoint,
        changes.new_note(deployment, RevisionNote.STACK_ROLLBACK, now),
        rng,
        warnings=deployment.warnings,
        skipped=skipped,
        pruned={member.name for member in deployment.members if member.change == Deployment.REMOVE},
    )
    members = {member.name: member for member in earlier if not member.pending}
    members |= {item.name: item for item in restored if item.change or item.name not in members}
    for member in deployment.members:
        if member.name in members:
            members[member.name].down[:] = member.down
    del deployment.rollback_members[:]
    deployment.rollback_members.extend(members.values())
    deployment.restored = deployment.checkpoint.revision
    report_secrets(tx, deployment, originals)


def cancel(tx: WriteTx, deployment: Deployment, author: str, now: float, rng: Random) -> None:
    """End a deployment, and pause its updates. Tasks that have started keep running."""
    if not deployment.ending:
        deployment.cause = "; ".join(filter(None, (deployment.cause, f"cancelled by {author}")))
        _end(tx, deployment, Deployment.CANCELLED, now, rng)


def _end(
    tx: WriteTx, deployment: Deployment, state: Deployment.State.ValueType, now: float, rng: Random
) -> None:
    """Halt a deployment's services. It keeps its lock if that takes further transactions."""
    deployment.ending = state
    is_interrupted = deployment.interrupted or state == Deployment.CANCELLED
    outcome = StackRevision.INTERRUPTED if is_interrupted else StackRevision.FAILED
    _record_failure(tx, deployment, outcome)
    if halting.Halt(tx, deployment, now, rng).apply():
        _record_failure(tx, deployment, outcome)  # for the revisions of restored schedules
        for member in deployment.members:
            service = tx.services.get(member.service_id)
            if service and member.change and service.spec_version.index < member.spec_version:
                _warn(deployment, secret_rotation.describe(tx, service, None))
            elif service and member.change and service.spec.task.container.secrets:
                _warn(deployment, _held_secrets(tx, service))
        _enter(tx, deployment, state, now)


def _held_secrets(tx: WriteTx, service: api.Service) -> list[str]:
    held = [task.spec for task in tx.tasks.find(by.service(service.id)) if tasks.is_wanted(task)]
    if working := start_order.working_version(tx, service):
        held.append(working.spec.task)
    return payload_versions.held_warnings(service, held)


def _warn(deployment: Deployment, warnings: Iterable[str]) -> None:
    for warning in warnings:
        if len(deployment.warnings) < 2 * _MAX_WARNINGS and warning not in deployment.warnings:
            deployment.warnings.append(warning)


def report_secrets(
    tx: WriteTx, deployment: Deployment, restored: Mapping[str, Revision | None]
) -> None:
    """Add a warning for each secret whose rotation a rollback has kept or undone."""
    for name, service in sorted(changes.by_name(tx, deployment.subject).items()):
        if name in restored:
            _warn(deployment, secret_rotation.describe(tx, service, restored[name]))


def report_variables(tx: WriteTx, deployment: Deployment, before: Iterable[api.Service]) -> None:
    """Add a warning for each password outside a secret that a rollback has changed."""
    for old in before:
        if service := tx.services.get(old.id):
            _warn(deployment, secret_rotation.describe_variables(old, service))


def mark_attempt(tx: WriteTx, stack: str, *, failed: bool) -> None:
    """Record whether the last attempt to deploy a stack failed, which a rollback must know."""
    history = stack_history.read(tx, stack)
    if history.revisions and history.revisions[-1].after_failure != failed:
        history.revisions[-1].after_failure = failed
        recording.store_stack(tx, history)


def _enter(
    tx: WriteTx, deployment: Deployment, state: Deployment.State.ValueType, now: float
) -> None:
    deployment.state, deployment.next_step = state, 0
    build_tasks.delete(tx, deployment)
    retention.prune(tx, deployment.id)  # the staged specs
    deployment.since.CopyFrom(times.timestamp(now))
    if deployment.action == Deployment.DEPLOY and state != Deployment.SUCCEEDED:
        mark_attempt(tx, deployment.subject, failed=True)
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


def _record_success(tx: WriteTx, stack: str, note: RevisionNote) -> None:
    """Record that the stack works. A failed revision stays failed, and gets a successor."""
    history = stack_history.read(tx, stack)
    if not history.revisions or history.revisions[-1].outcome == StackRevision.SUCCEEDED:
        return
    if stack_history.has_failed(history.revisions[-1]):
        stack_history.add_recovery(history, note)
    history.revisions[-1].outcome = StackRevision.SUCCEEDED
    recording.store_stack(tx, history)
