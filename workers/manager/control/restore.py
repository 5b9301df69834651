"""Restore revisions of services and stacks."""

from collections.abc import Collection, Mapping, Sequence
from random import Random

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import (
    RestoreStackResponse,
    Revision,
    RevisionNote,
    StackHistory,
    StackRevision,
)
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, SwarmError
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.releases import revisions
from swarmd.rules.replicas.releases import has_release
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.history import (
    deleted_uploads,
    migrations,
    record_removal,
    retention,
    secret_rotation,
    service_history,
    stack_history,
    verdict,
)
from workers.manager.common.placement import affinity, data_records, exclusive, fit
from workers.manager.control import domain_checks, job_changes, service_writes
from workers.manager.control.access import restores
from workers.manager.control.access.permissions import RefusedError
from workers.manager.control.handlers import MissingError


def find_problem(tx: ReadTx, revision: Revision | None) -> str:
    """Return why a service revision cannot be restored, or "" if it can."""
    if revision is None:
        return "the spec of one of its services was not recorded"
    if deleted_uploads.affects(tx, revision):
        return "its upload was deleted to free disk space"
    for record in filter(None, map(tx.data.get, replica_data.directories_of(revision.spec))):
        if name := data_records.new_name(tx, record):
            return (
                f"the data of {record.id} was renamed, and `swarmctl data rename {name}"
                f" {record.id}` hands it back"
            )
    task = revision.spec.task
    secrets, configs = task.container.secrets, task.container.configs
    missing = [
        *(f"secret {ref.secret_name}" for ref in secrets if not tx.secrets.get(ref.secret_id)),
        *(f"config {ref.config_name}" for ref in configs if not tx.configs.get(ref.config_id)),
        *(f"network {ref.target}" for ref in task.networks if not tx.networks.get(ref.target)),
    ]
    if certificate := domain_checks.lacks_certificate(tx, revision.spec):
        missing.append(f"secret {certificate}")
    return (
        f"{', '.join(missing)} {'was' if len(missing) == 1 else 'were'} removed" if missing else ""
    )


def find_stack_problem(
    tx: ReadTx, revision: StackRevision, secrets: secret_rotation.Secrets
) -> str:
    """Return why a stack revision cannot be restored, or "" if it can."""
    if not revision.members:
        return "it has no services"
    problems = (find_problem(tx, member) for member in members_of(tx, revision, secrets).values())
    return "; ".join(dict.fromkeys(filter(None, problems)))


def members_of(
    tx: ReadTx, revision: StackRevision, secrets: secret_rotation.Secrets
) -> dict[str, Revision | None]:
    """Return each service's revision as a rollback would restore it, or None if it is lost."""
    found = {
        name: service_history.find(tx, member.service_id, member.revision)
        for name, member in sorted(revision.members.items())
    }
    return {name: item and secret_rotation.keep(tx, item, secrets) for name, item in found.items()}


def restore_service(
    tx: WriteTx,
    service: api.Service,
    note: RevisionNote,
    target: Deployment.Checkpoint | None = None,
) -> bool:
    """Restore revision `note.restored`, and return whether that changed the service."""
    subject, number = f"service {service.spec.annotations.name}", note.restored
    history = retention.select(tx, service_history.read(tx, service))
    revision = next((item for item in history if item.number == number), None)
    if revision is None:
        raise _unknown_revision(subject, number, [item.number for item in history])
    if note.cause != RevisionNote.AUTOMATIC_ROLLBACK:
        secrets = secret_rotation.of_service(tx, service, times.seconds(note.time))
        revision = secret_rotation.keep(tx, revision, secrets)
    _check_restorable(subject, number, find_problem(tx, revision))
    return _restore(tx, service, revision, note, target or Deployment.Checkpoint())


def read_stack(tx: ReadTx, name: str, now: float) -> StackHistory:
    """Return the history of a stack. Raise MissingError if there is no such stack."""
    history = stack_history.read_with_failures(tx, name, now) if name else StackHistory()
    if not history.revisions:
        raise MissingError(f"nothing found in stack: {name}")
    return history


def get_revision(history: StackHistory, number: int) -> StackRevision:
    """Return a revision by its number, or raise InvalidArgumentError."""
    known = {revision.number: revision for revision in history.revisions}
    if number not in known:
        raise _unknown_revision(f"stack {history.name}", number, list(known))
    return known[number]


def check_revision(tx: ReadTx, history: StackHistory, number: int) -> None:
    """Raise SwarmError if a stack cannot return to the revision."""
    secrets = secret_rotation.of_stack(tx, history)
    problem = find_stack_problem(tx, get_revision(history, number), secrets)
    _check_restorable(f"stack {history.name}", number, problem)


def restore_stack(
    tx: WriteTx,
    history: StackHistory,
    target: Deployment.Checkpoint,
    note: RevisionNote,
    rng: Random,
    *,
    skipped: Collection[str] = (),
) -> RestoreStackResponse:
    """Restore a revision of a stack, except for the `skipped` services.

    Services keep their replica counts and stay stopped, unless the target states otherwise.
    """
    check_revision(tx, history, target.revision)
    revision = get_revision(history, target.revision)
    subject, number = f"stack {history.name}", revision.number
    secrets = secret_rotation.of_stack(tx, history)
    note.restored = number
    members = {
        key: member
        for key, member in members_of(tx, revision, secrets).items()
        if member is not None
    }
    response, existing = RestoreStackResponse(number=number), {}
    current: dict[str, api.ServiceSpec] = {}
    for service in stack_history.list_services(tx, history.name):
        key = service.spec.annotations.name
        current[key] = service.spec
        if key in members and members[key].spec.WhichOneof("mode") == services.mode(service):
            existing[key] = service
            _check_restorable(subject, number, find_placement_problem(tx, service, members[key]))
        elif key not in skipped:  # this comes first, because it releases names and ports
            record_removal(tx, service, note)
            response.removed[service.id] = key
    graph = {key: dependencies.read(member.spec) for key, member in members.items()}
    for key in (key for key in dependencies.in_order(graph) if key not in skipped):
        try:
            if key not in existing:
                removed = history.removed.get(key)
                spec = _with_state(_as_removed(members[key].spec, removed), target)
                restores.check(tx, spec, current.get(key), note.origin)
                created = service_writes.recreate(tx, spec, note, rng)
                _restore_pins(tx, created, {} if removed is None else removed.pins)
                response.created[created.id] = key
            elif _restore(tx, existing[key], members[key], note, target):
                response.updated[existing[key].id] = key
        except RefusedError:
            raise
        except SwarmError as error:
            raise FailedPreconditionError(f"cannot restore service {key}: {error}") from error
    for service_id, key in sorted(response.created.items()):
        has_completed = members[key].completed or not stack_history.has_failed(revision)
        service = tx.services.copy(service_id)
        _restore_result(tx, service, history, note, has_completed=has_completed)
    return response


def _restore_result(
    tx: WriteTx,
    service: api.Service,
    history: StackHistory,
    note: RevisionNote,
    *,
    has_completed: bool,
) -> None:
    """Return a job or migration that had been removed as finished."""
    removed = history.removed.get(service.spec.annotations.name)
    if services.is_job(service) and removed is not None and removed.had_schedule:
        service.runs.had_schedule = True
        runs.publish(service)
    elif not migrations.runs_once(tx, service):
        return
    elif has_completed:
        migrations.mark_restored(service)
    if services.is_job(service):
        job_changes.after_restore(tx, service, times.seconds(note.time))
    tx.services.update(service)


def changes_service(
    tx: ReadTx, history: StackHistory, target: Deployment.Checkpoint, name: str
) -> bool:
    """Return whether `restore_stack` would change or remove an existing service."""
    (service,) = tx.services.find(by.name(name))
    member = get_revision(history, target.revision).members.get(name)
    revision = member and service_history.find(tx, member.service_id, member.revision)
    is_same = revision is not None and revisions.is_same(revision.spec, service.spec)
    return not is_same or _with_state(service.spec, target) != service.spec


def find_placement_problem(tx: ReadTx, service: api.Service, revision: Revision) -> str:
    """Describe a rollback that would leave a service without any node, or return ""."""
    current, restored = (stopping.started(item.spec).task for item in (service, revision))
    if current.placement == restored.placement or services.is_per_node(service):
        return ""
    members = tx.nodes.find()
    if any(fit.satisfies(restored, node) for node in members) or not any(
        fit.satisfies(current, node) for node in members
    ):
        return ""
    constraints = ", ".join(restored.placement.constraints)
    return f"no node meets the constraints of {service.spec.annotations.name} ({constraints})"


def _as_removed(
    spec: api.ServiceSpec, removed: StackHistory.RemovedService | None
) -> api.ServiceSpec:
    """Return the spec with the replica count and stopped state that the service last had."""
    result = stopping.started(spec)
    if removed is not None and result.HasField("replicated"):
        result.replicated.replicas = removed.replicas
    return stopping.stopped(result) if removed is not None and removed.stopped else result


def _restore_pins(tx: WriteTx, service: api.Service, pins: Mapping[int, str]) -> None:
    replicas = stopping.started(service.spec).replicated.replicas
    for slot, node_id in sorted(pins.items()) if affinity.remembers_nodes(service) else ():
        replica = f"{service.spec.annotations.name}.{slot}"
        if data_records.has_directories(service) and tx.data.get(replica) is not None:
            continue  # The data may have moved since, and its record decides.
        if tx.nodes.get(node_id) is not None:
            tx.pins.create(affinity.new_pin(service.id, slot, node_id))
        elif slot <= replicas and affinity.has_pins(service):
            raise FailedPreconditionError(
                f"replica {slot} was pinned to node {node_id}, which has been removed; to start"
                " it without its data, deploy that release again"
            )


def _restore(
    tx: WriteTx,
    service: api.Service,
    revision: Revision,
    note: RevisionNote,
    target: Deployment.Checkpoint,
) -> bool:
    if not revisions.is_same(revision.spec, service.spec):
        spec = _with_state(
            _released(revisions.restored_spec(revision.spec, service), service), target
        )
        was_running = note.cause == RevisionNote.AUTOMATIC_ROLLBACK or services.update_paused(
            service
        )
        if not was_running and service_history.is_manual_run_over(tx, service):
            spec = stopping.stopped(spec)
        service_writes.restore(tx, service.id, spec, _restored_version(tx, service, revision), note)
        return True
    spec = _with_state(_released(service.spec, service), target)
    # A migration may have failed when it ran again with the same spec.
    is_awaited_job = services.is_job(service) and exclusive.awaiting(tx, service)
    has_failed = is_awaited_job and verdict.is_failing(tx, service, times.seconds(note.time))
    if spec == service.spec and not has_failed:
        return service_writes.resume_rollback(tx, service.id, note)
    service_writes.set_spec(tx, service, spec, note)
    return True


def _restored_version(tx: ReadTx, service: api.Service, revision: Revision) -> api.Version:
    """Return the revision's spec version, unless tasks of another release may have it.

    A task that has the service's spec version counts as up to date, whatever it runs.
    """
    wanted = filter(tasks.is_wanted, tx.tasks.find(by.service(service.id)))
    is_taken = revision.service_id != service.id or any(
        task.spec_version == revision.spec_version and (not has_release(task, revision.spec))
        for task in wanted
    )
    if is_taken:
        return api.Version(index=services.next_spec_version(service))
    return revision.spec_version


def _released(spec: api.ServiceSpec, service: api.Service) -> api.ServiceSpec:
    """Return the spec without the stop that a failed deployment made."""
    return stopping.started(spec) if service.deployed_scale.held else spec


def _with_state(spec: api.ServiceSpec, target: Deployment.Checkpoint) -> api.ServiceSpec:
    """Apply the target's replica count and stopped state. A stopped service stays stopped."""
    name, result = spec.annotations.name, stopping.started(spec)
    if name not in target.replicas and name not in target.stopped:
        return spec
    if name in target.replicas and result.HasField("replicated"):
        result.replicated.replicas = target.replicas[name]
    is_stopped = name in target.stopped or stopping.is_stopped(spec)
    return stopping.stopped(result) if is_stopped else result


def _check_restorable(subject: str, number: int, problem: str) -> None:
    if problem:
        raise FailedPreconditionError(
            f"cannot restore revision {number} of {subject}: {problem}; choose another revision,"
            " or deploy that release again"
        )


def _unknown_revision(subject: str, number: int, known: Sequence[int]) -> InvalidArgumentError:
    if len(known) == 1:
        text = f"only revision {known[0]}"
    elif known[-1] - known[0] < len(known):
        text = f"revisions {known[0]} to {known[-1]}"
    else:
        text = f"revisions {', '.join(map(str, known))}"
    return InvalidArgumentError(f"{subject} has no revision {number}: its history has {text}")
