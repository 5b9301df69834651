"""Record the state to which a deployment or rollback returns if it fails."""

from collections.abc import Iterable, Mapping

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote, StackHistory, StackRevision
from swarmd.rules.lifecycle import stopping
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.history import stack_history
from workers.manager.control import restore
from workers.manager.deployments import outcomes


def confirm_current(tx: WriteTx, stack: str, now: float) -> StackHistory:
    """Record that the current revision works if it does, and return the stack's history.

    It may come from another client, or have recovered after its deployment failed.
    """
    history = stack_history.read_with_failures(tx, stack, now)
    if not history.revisions or history.revisions[-1].outcome == StackRevision.SUCCEEDED:
        return history
    note = RevisionNote(cause=RevisionNote.UPDATE, time=times.timestamp(now))
    note.origin.author = "swarmd"
    outcomes.confirm(tx, stack, note, now, seen=())
    return stack_history.read_with_failures(tx, stack, now)


def take(
    tx: ReadTx,
    deployment: Deployment,
    target: StackRevision,
    existing: Mapping[str, api.Service],
    changed: Iterable[str],
) -> None:
    """Set the checkpoint, unless the revision cannot be restored."""
    checkpoint = deployment.checkpoint
    if problem := restore.find_stack_problem(tx, target, {}):
        if deployment.rollback_on_failure:
            deployment.warnings.append(
                f"revision {target.number} cannot be restored after a failure: {problem}"
            )
        return
    checkpoint.revision = target.number
    stopped = {
        name
        for name, item in existing.items()
        if stopping.is_stopped(item.spec) and not item.deployed_scale.held
    }
    if stopped and all(services.is_job(existing[name]) for name in existing.keys() - stopped):
        stopped.update(changed)  # A restored job may run again, so it waits for `stack start` too.
    checkpoint.stopped[:] = sorted(stopped)
    for name, service in existing.items():
        if services.is_replicated(service):
            checkpoint.replicas[name] = stopping.started(service.spec).replicated.replicas
