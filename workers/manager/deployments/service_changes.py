"""Plan the operation that decides the outcome of `service create`, `update` and similar commands.

Each change is one transaction of the Control or Releases API, which applies the caller's roles.
The operation takes no lock, and its failure leaves the update to the service's own failure action.
"""

from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.deployments_pb2 import AwaitChangesRequest, Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import InvalidArgumentError
from swarmd.rules.lifecycle import moves, stopping
from swarmd.rules.releases import canaries
from swarmd.store import ReadTx, by
from workers.manager.common.history import service_history, stack_history
from workers.manager.control import restore, service_writes
from workers.manager.deployments import changes, excuses, operations
from workers.manager.orchestrators import start_order

Change = AwaitChangesRequest.Change
_KINDS: Final = (
    *(Deployment.NONE, Deployment.CREATE, Deployment.UPDATE, Deployment.SCALE),
    *(Deployment.RESTORE, Deployment.RESTART_SERVICE),
)


def plan(tx: ReadTx, request: AwaitChangesRequest, deployment: Deployment, now: float) -> None:
    """Add the changed services, and the dependencies that may hold them back."""
    if not request.changes or any(change.kind not in _KINDS for change in request.changes):
        raise InvalidArgumentError("name at least one service, with a known kind of change")
    changed = []
    for change in {item.service.id: item for item in request.changes}.values():
        changed.append(service := service_writes.get_service(tx, change.service.id))
        deployment.members.append(_new_member(tx, service, change, now))
    operations.describe(deployment, [member.name for member in deployment.members], changed)
    if len(changed) == 1 and request.changes[0].kind == Deployment.RESTORE:
        deployment.checkpoint.revision = _replaced_by_rollback(tx, changed[0])
        deployment.rollback_on_failure = bool(deployment.checkpoint.revision)
    known = {member.name for member in deployment.members}
    while changed:
        for name in sorted(start_order.unmet_dependencies(tx, changed.pop()).keys() - known):
            known.add(name)
            for other in tx.services.find(by.name(name)):
                if stack_history.stack_of(other.spec) in deployment.scope:  # as roles allow
                    changes.observe(tx, deployment.members.add(), other)
                    changed.append(other)


def _replaced_by_rollback(tx: ReadTx, service: api.Service) -> int:
    """Return the revision that returns if a requested rollback fails, or 0 if it did not work."""
    *earlier, current = stack_history.read_service(tx, service)
    if services.is_job(service) or not earlier or current.note.cause != RevisionNote.ROLLBACK:
        return 0
    is_usable = not (earlier[-1].failed or restore.find_problem(tx, earlier[-1]))
    return earlier[-1].number if is_usable and earlier[-1].note.cause != RevisionNote.CANARY else 0


def _new_member(tx: ReadTx, service: api.Service, change: Change, now: float) -> Deployment.Member:
    """Describe the service as the change left it. Another client may have changed it since."""
    seen, member = change.service, Deployment.Member(change=change.kind, is_named=True, halted=True)
    changes.observe(tx, member, service)
    member.stopped, member.run = stopping.is_stopped(seen.spec), services.job_iteration(seen)
    if seen.spec_version != service.spec_version:
        seen_at, history = times.seconds(seen.meta.updated_at), service_history.read(tx, service)
        earlier = (item.number for item in history if times.seconds(item.note.time) <= seen_at)
        member.spec_version, member.revision = seen.spec_version.index, max(earlier, default=0)
        return member
    changed_at = times.seconds(change.time)
    down = set(excuses.find_down(tx, service, changed_at, now) if _has_run(tx, service) else ())
    if change.kind == Deployment.SCALE:
        down |= _reached_by_pause(tx, service, changed_at or now)
    member.down[:] = sorted(down)
    return member


def _has_run(tx: ReadTx, service: api.Service) -> bool:
    """Return False for a service that has never worked, which has no excuse for being down."""
    record, own = tx.records.get(service.id), tx.tasks.find(by.service(service.id))
    return bool(record and record.working_revision) or any(map(tasks.is_serving, own))


def _reached_by_pause(tx: ReadTx, service: api.Service, before: float) -> set[str]:
    if not services.update_paused(canaries.as_update(service)):
        return set()
    return {
        str(moves.slot_of(task))
        for task in tx.tasks.find(by.service(service.id))
        if task.spec_version == service.spec_version and tasks.created(task) < before
    }
