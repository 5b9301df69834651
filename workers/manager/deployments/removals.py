"""Plan the removal of stacks and services, and detect a deployment that overtakes it."""

from collections.abc import Awaitable, Callable
from typing import Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartRemovalRequest
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import InvalidArgumentError
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import deployments
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.history import service_history, stack_history
from workers.manager.deployments import changes, operations

RemoveObject = Callable[[str, str], Awaitable[object]]
"""Removes a secret, config or network, by kind and ID."""
_KINDS: Final = ("secret", "config", "network")


def plan(tx: WriteTx, request: StartRemovalRequest, deployment: Deployment) -> None:
    """Record the objects by ID, so that the removal cannot affect later ones of the same name."""
    stacks = list(dict.fromkeys(request.stacks))
    if "" in stacks or not (stacks or request.service_ids):
        raise InvalidArgumentError("a removal needs the names of stacks or the IDs of services")
    named = list(filter(None, map(tx.services.get, dict.fromkeys(request.service_ids))))
    of_stacks = (item for stack in stacks for item in stack_history.list_services(tx, stack))
    removed = {name_of(service): service for service in (*of_stacks, *named)}
    operations.describe(deployment, [*stacks, *map(name_of, named)], named)
    deployment.scope[:] = sorted({*deployment.scope, *stacks})
    deployment.removed_stacks[:], deployment.detached = stacks, request.detached
    deployment.origin.deploys_stack = False  # the history ends with the last service
    for other in filter(deployments.is_active, tx.deployments.find()):
        _take_over(tx, deployment, other)
    for step, batch in enumerate(dependencies.dependents_first(removed), 1):
        for service in batch:
            member = deployment.members.add(change=Deployment.REMOVE, pending=True, step=step)
            changes.observe(tx, member, service)
    for kind in _KINDS:
        for item in sorted(getattr(tx, f"{kind}s").find(), key=name_of):
            if item.spec.annotations.labels.get(labels.STACK) in stacks:
                deployment.objects.add(kind=kind, id=item.id, name=name_of(item))


def _take_over(tx: WriteTx, removal: Deployment, other: Deployment) -> None:
    """Wait for what an earlier removal has begun, and keep a deployment from adding services."""
    stacks = set(removal.removed_stacks)
    if other.action == Deployment.REMOVAL and stacks.issuperset(other.scope):
        for member in other.members:
            if not member.pending:
                removal.members.add(
                    name=member.name, service_id=member.service_id, change=Deployment.REMOVE
                )
    elif other.action in (Deployment.DEPLOY, Deployment.ROLLBACK) and other.subject in stacks:
        ended = tx.deployments.copy(other.id)
        ended.cause = f"another client removed {other.subject}"
        ended.ending, ended.interrupted = Deployment.FAILED, True
        for member in deployments.current_members(ended):
            member.halted = True
        tx.deployments.update(ended)


def find_redeployed(tx: ReadTx, removal: Deployment) -> str:
    """Return the name of a service that has been deployed since the removal began, or "".

    Stored deployments wait for the removal, but those of Docker's clients do not.
    """
    members = {member.service_id: member for member in removal.members}
    for service in tx.services.find():
        if service.id in members:
            if _is_redeployed(tx, service, members[service.id]):
                return name_of(service)
        elif stack_history.stack_of(service.spec) in removal.removed_stacks:
            return name_of(service)
    return ""


def _is_redeployed(tx: ReadTx, service: api.Service, member: Deployment.Member) -> bool:
    """Return whether a client has sent a new spec, or the same one. A restart is neither."""
    if service.spec_version.index <= member.spec_version:
        return False
    last = service_history.read(tx, service)[-1]
    is_new = last.number != member.revision and last.note.cause == RevisionNote.UPDATE
    return is_new or service.spec == service.previous_spec
