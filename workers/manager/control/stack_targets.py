"""Choose the revision that a stack returns to, if the rollback names none."""

from collections.abc import Iterable

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote, StackHistory, StackRevision
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import manual_changes
from swarmd.rules.releases import revisions
from swarmd.store import ReadTx
from workers.manager.common.history import secret_rotation, stack_history
from workers.manager.control import restore


def choose(tx: ReadTx, history: StackHistory) -> int:
    """Return the newest good revision whose restoration changes something.

    The rollback of a change that has failed or is already undone goes no further than the last good
    revision. Raise FailedPreconditionError if there is none.
    """
    name, known = history.name, history.revisions
    if (first := stack_history.before_last_deployment(known)) is None:
        problem = f"stack {name} has no earlier revision to roll back to"
        if any(map(stack_history.has_failed, known[:-1])):
            problem += (
                f" that worked: see `swarmctl stack history {name}`, and choose one with --to"
            )
        raise FailedPreconditionError(problem)
    is_undone = known[-1].note.cause in stack_history.SERVICE_ROLLBACKS
    ends_canary = known[-1].note.cause == RevisionNote.CANARY or (
        known[-1].note.restored and known[-2].note.cause == RevisionNote.CANARY
    )
    if is_undone or ends_canary or stack_history.has_failed(known[-1]):
        return first.number
    good = (
        item
        for item in reversed(known)
        if item.number <= first.number and item.members and not stack_history.has_failed(item)
    )
    secrets, skipped, target = secret_rotation.of_stack(tx, history), None, None
    for item in good:
        if _changes(tx, history, item, secrets):
            target = item
            break
        skipped = item
    if skipped:
        _refuse_after_deployed_secret(tx, history, skipped)
    return (target or first).number


def _refuse_after_deployed_secret(
    tx: ReadTx, history: StackHistory, skipped: StackRevision
) -> None:
    """Refuse to roll back a changed secret, which would undo an earlier deployment or nothing."""
    later = (item.note.origin.client for item in history.revisions if item.number > skipped.number)
    actions = {item.action for item in filter(None, map(tx.deployments.get, later))}
    if Deployment.DEPLOY in actions and _changes(tx, history, skipped, {}):
        raise FailedPreconditionError(
            f"the last deployment of {history.name} only changed a secret, which a rollback keeps:"
            " restore the secret's file, and deploy again"
        )


def after_failure(history: StackHistory, changed: Iterable[api.Service]) -> StackRevision | None:
    """Return the revision to restore if a deployment fails. It has no canary that this one ends."""
    starts = stack_history.canary_starts(history, changed)
    return stack_history.last_working([item for item in history.revisions if item not in starts])


def replicas_at(tx: ReadTx, history: StackHistory, target: StackRevision) -> dict[str, int]:
    """Return the earlier replica counts, if later files have changed nothing else.

    The rollback of a release keeps the capacity. So does a service that an operator has scaled.
    """
    if target.members != history.revisions[-1].members:
        return {}
    counts = stack_history.declared_replicas(history, target.number)
    for service in stack_history.list_services(tx, history.name):
        if manual_changes.scale_of(service.spec).replicas != service.deployed_scale.replicas:
            counts.pop(service.spec.annotations.name, None)
    return counts


def _changes(
    tx: ReadTx, history: StackHistory, target: StackRevision, secrets: secret_rotation.Secrets
) -> bool:
    members = restore.members_of(tx, target, secrets)
    current = {
        service.spec.annotations.name: service
        for service in stack_history.list_services(tx, history.name)
    }
    if members.keys() != current.keys():
        return True
    counts = replicas_at(tx, history, target).items()
    return any(current[name].deployed_scale.replicas != count for name, count in counts) or not all(
        item and revisions.is_same(item.spec, current[name].spec) for name, item in members.items()
    )
