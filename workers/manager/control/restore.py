"""Restore revisions of services and stacks."""

from collections.abc import Mapping
from random import Random

from swarmd import api
from swarmd.api import services
from swarmd.api.lifecycle import dependencies, stopping
from swarmd.api.protos.revisions_pb2 import (
    RestoreStackResponse,
    Revision,
    RevisionNote,
    StackRevision,
)
from swarmd.api.releases import revisions
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, SwarmError
from swarmd.store import ReadTx, WriteTx
from workers.manager.control import service_writes
from workers.manager.control.handlers import MissingError
from workers.manager.history import record_removal, service_history, stack_history


def find_problem(tx: ReadTx, revision: Revision | None) -> str:
    """Return why a service revision cannot be restored, or "" if it can."""
    if revision is None:
        return "the spec of one of its services was not recorded"
    task = revision.spec.task
    secrets, configs = task.container.secrets, task.container.configs
    missing = [
        *(f"secret {ref.secret_name}" for ref in secrets if not tx.secrets.get(ref.secret_id)),
        *(f"config {ref.config_name}" for ref in configs if not tx.configs.get(ref.config_id)),
        *(f"network {ref.target}" for ref in task.networks if not tx.networks.get(ref.target)),
    ]
    return (
        f"{', '.join(missing)} {'was' if len(missing) == 1 else 'were'} removed" if missing else ""
    )


def find_stack_problem(tx: ReadTx, revision: StackRevision) -> str:
    """Return why a stack revision cannot be restored, or "" if it can."""
    if not revision.members:
        return "it has no services"
    problems = (find_problem(tx, member) for member in _members(tx, revision).values())
    return "; ".join(dict.fromkeys(filter(None, problems)))


def _members(tx: ReadTx, revision: StackRevision) -> dict[str, Revision | None]:
    return {
        name: service_history.find(tx, member.service_id, member.revision)
        for name, member in sorted(revision.members.items())
    }


def restore_service(tx: WriteTx, service: api.Service, note: RevisionNote) -> bool:
    """Restore revision `note.restored`, and return whether that changed the service."""
    subject, number = f"service {service.spec.annotations.name}", note.restored
    history = service_history.read(tx, service)[-revisions.RETAINED :]
    revision = next((item for item in history if item.number == number), None)
    if revision is None:
        raise _unknown_revision(subject, number, history[0].number, history[-1].number)
    _check_restorable(subject, number, find_problem(tx, revision))
    return _restore(tx, service, revision, note)


def restore_stack(
    tx: WriteTx, name: str, replicas: Mapping[str, int], note: RevisionNote, rng: Random
) -> RestoreStackResponse:
    """Restore revision `note.restored` of a stack, or the one before its last deployment."""
    target = _choose_revision(tx, name, note.restored)
    _check_restorable(f"stack {name}", target.number, find_stack_problem(tx, target))
    note.restored = target.number
    members = {key: member for key, member in _members(tx, target).items() if member is not None}
    response, existing = RestoreStackResponse(number=target.number), {}
    for service in stack_history.list_services(tx, name):
        key = service.spec.annotations.name
        if key in members and members[key].spec.WhichOneof("mode") == services.mode(service):
            existing[key] = service
        else:  # this comes first, because it releases names and ports
            record_removal(tx, service, note)
            response.removed[service.id] = key
    graph = {key: dependencies.read(member.spec) for key, member in members.items()}
    for key in dependencies.in_order(graph):
        try:
            if key not in existing:
                spec = _with_replicas(stopping.started(members[key].spec), replicas.get(key))
                response.created[service_writes.recreate(tx, spec, note, rng).id] = key
            elif _restore(tx, existing[key], members[key], note, replicas.get(key)):
                response.updated[existing[key].id] = key
        except SwarmError as error:
            raise FailedPreconditionError(f"cannot restore service {key}: {error}") from error
    return response


def _choose_revision(tx: ReadTx, name: str, number: int) -> StackRevision:
    history = stack_history.read(tx, name).revisions if name else ()
    if not history:
        raise MissingError(f"nothing found in stack: {name}")
    if not number:
        target = stack_history.before_last_deployment(history)
        if target is None:
            raise FailedPreconditionError(f"stack {name} has no earlier revision to roll back to")
        return target
    for revision in history:
        if revision.number == number:
            return revision
    raise _unknown_revision(f"stack {name}", number, history[0].number, history[-1].number)


def _restore(
    tx: WriteTx,
    service: api.Service,
    revision: Revision,
    note: RevisionNote,
    replicas: int | None = None,
) -> bool:
    if not revisions.is_same(revision.spec, service.spec):
        spec = _with_replicas(revisions.restored_spec(revision.spec, service), replicas)
        service_writes.restore(tx, service.id, spec, revision.spec_version, note)
        return True
    spec = _with_replicas(service.spec, replicas)
    if spec == service.spec:
        return False
    request = api.UpdateServiceRequest(
        service_id=service.id, service_version=service.meta.version, spec=spec
    )
    service_writes.update(tx, request, note)
    return True


def _with_replicas(spec: api.ServiceSpec, replicas: int | None) -> api.ServiceSpec:
    if replicas is None or not spec.HasField("replicated"):
        return spec
    scaled = api.ServiceSpec(replicated=api.ReplicatedService(replicas=replicas))
    return revisions.with_scale_of(spec, scaled)


def _check_restorable(subject: str, number: int, problem: str) -> None:
    if problem:
        raise FailedPreconditionError(
            f"cannot restore revision {number} of {subject}: {problem}; choose another revision,"
            " or deploy that release again"
        )


def _unknown_revision(subject: str, number: int, first: int, last: int) -> InvalidArgumentError:
    known = f"revisions {first} to {last}" if first < last else f"only revision {last}"
    return InvalidArgumentError(f"{subject} has no revision {number}: its history has {known}")
