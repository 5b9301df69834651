"""Make the pending changes of a deployment, one step at a time."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc.errors import from_status
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.schedules import Overlap
from swarmd.rules.lifecycle import dependencies, stopping, switching
from swarmd.rules.releases import restart_watch
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.history import record_removal, recording, stack_history
from workers.manager.common.placement import exclusive
from workers.manager.control import service_writes
from workers.manager.control.service_checks import check_service_spec
from workers.manager.deployments import (
    build_tasks,
    changes,
    job_notices,
    pruning,
    replicas,
    retries,
    staging,
)
from workers.manager.orchestrators import manual_starts, start_order

Member = Deployment.Member
_VERBS: Final = {
    Deployment.CREATE: "create",
    Deployment.REMOVE: "remove",
    Deployment.RESTART_SERVICE: "restart",
}


def apply_pending(
    tx: WriteTx,
    deployment: Deployment,
    specs: Mapping[str, api.ServiceSpec],
    now: float,
    rng: Random,
    *,
    is_late: bool = False,
) -> None:
    """Make as many pending changes of the next step as fit into a transaction.

    A transaction that `is_late` raises FailedPreconditionError instead of changing a migration
    that has started since the first one.
    """
    pending = [item for item in deployment.members if item.pending and not awaits_run(tx, item)]
    step = min((member.step for member in pending), default=0)
    note = changes.new_note(deployment, RevisionNote.UPDATE, now)
    note.restored = deployment.restored  # The retries of a rollback adopt no other build.
    is_rotation = deployment.action == Deployment.UPDATE_SECRET
    build_tasks.delete(tx, deployment)
    with recording.batch(tx):
        for member in changes.batch(tx, (item for item in pending if item.step == step), specs):
            service, spec = tx.services.get(member.service_id), specs.get(member.name)
            with _naming_errors(member):
                if (
                    is_late
                    and member.change
                    and service
                    and changes.is_running_migration(tx, service)
                ):
                    raise FailedPreconditionError("it is running: try again when it has finished")
                if (
                    service
                    and spec
                    and member.is_migration
                    and retries.is_needed_again(tx, service, spec)
                ):
                    _forget_schedule(tx, service.id)
                if member.staged and spec:
                    spec = staging.take(tx, deployment, member, spec)
                _apply(tx, member, spec, note, rng, is_rotation=is_rotation)
            if changed := tx.services.get(member.service_id):
                deployment.warnings.extend(job_notices.describe_runs(service, changed))
                if member.change == Deployment.RESTART_SERVICE:
                    deployment.warnings.extend(job_notices.describe_schedule(service, changed))
            elif service:
                deployment.warnings.extend(job_notices.describe_removal(service))
    staging.note_next_step(deployment)


def _forget_schedule(tx: WriteTx, service_id: str) -> None:
    service = tx.services.copy(service_id)
    runs.edit(service).had_schedule = False
    tx.services.update(service)


def _hold_schedule(tx: WriteTx, service_id: str) -> api.Service:
    service = tx.services.copy(service_id)
    runs.edit(service).stopped_by_name = True
    return tx.services.update(service)


def awaits_run(tx: ReadTx, member: Member) -> bool:
    """Return whether the restart of a scheduled job waits, so as not to end its active run."""
    if not (member.pending and member.change == Deployment.RESTART_SERVICE):
        return False
    service = tx.services.get(member.service_id)
    if service is None or not _keeps_run(service):
        return False
    return member.run in (0, services.job_iteration(service))  # A stored member may lack it.


def _keeps_run(service: api.Service) -> bool:
    if not (runs.is_scheduled(service) and runs.active(service)):
        return False
    return options.of_service(service.spec).schedule_overlap != Overlap.REPLACE


def _apply(
    tx: WriteTx,
    member: Member,
    spec: api.ServiceSpec | None,
    note: RevisionNote,
    rng: Random,
    *,
    is_rotation: bool,
) -> None:
    member.pending, service = False, tx.services.get(member.service_id)
    if service and member.change == Deployment.RESTART_SERVICE:
        facts = facts_of(tx, service, times.seconds(note.time))
        member.is_routine = restart_watch.is_routine(facts)
    if member.change == Deployment.CREATE:
        assert spec is not None
        created = RevisionNote(cause=RevisionNote.CREATE, time=note.time, origin=note.origin)
        scale = member.declared if member.HasField("declared") else None
        changes.observe(tx, member, service_writes.recreate(tx, spec, created, rng, scale))
    elif service is None:
        return  # another client removed it, which tracking reports
    elif member.change == Deployment.REMOVE and spec:
        changes.observe(tx, member, pruning.retire(tx, service, spec, note))
    elif member.change == Deployment.REMOVE:
        record_removal(tx, service, note)
    elif member.HasField("replica"):
        replicas.apply(tx, member, service, times.seconds(note.time), rng)
    elif member.change == Deployment.RESTART_SERVICE:
        changes.observe(tx, member, _restart(tx, member, service, note, rng))
    else:
        updated = _update(tx, member, spec, note, rng, is_rotation=is_rotation)
        changes.observe(tx, member, updated)
        if service.HasField("deployed_scale"):
            recording.record_scale(tx, updated, service.deployed_scale.replicas, note)


def _restart(
    tx: WriteTx, member: Member, service: api.Service, note: RevisionNote, rng: Random
) -> api.Service:
    if runs.is_scheduled(service) and stopping.is_stopped(service.spec) and not member.stopped:
        raise FailedPreconditionError("it was stopped before the run could start")
    if not _keeps_run(service):  # Otherwise, a run has started since the request.
        request = api.UpdateServiceRequest(
            service_id=service.id,
            service_version=service.meta.version,
            spec=switching.forced(
                stopping.started(service.spec) if member.stopped else service.spec
            ),
            all_at_once=member.all_at_once,
        )
        service = service_writes.update(tx, request, note, is_routine=member.is_routine)
    member.run = services.job_iteration(service) if runs.is_scheduled(service) else 0
    for task in tx.tasks.find(by.service(service.id)) if member.is_named else ():
        if tasks.is_stopped_replica(task):
            manual_starts.start(tx, task, times.seconds(note.time), rng)
    return service


def _update(
    tx: WriteTx,
    member: Member,
    spec: api.ServiceSpec | None,
    note: RevisionNote,
    rng: Random,
    *,
    is_rotation: bool,
) -> api.Service:
    """Change the service's spec, and start the replicas that the change is meant to run."""
    service = service_writes.get_service(tx, member.service_id)
    if changes.lacks_scale(member, service):
        service = changes.store_scale(tx, service.id, member.declared)
    if member.change == Deployment.STOP_SERVICE and member.is_named and runs.has_schedule(service):
        service = _hold_schedule(tx, service.id)
    if (spec := spec or _stop_or_start(tx, member, service)) is None:
        member.change = Deployment.NONE
        return service
    if spec != service.spec:
        check_service_spec(spec)
        is_deployment = member.change in (Deployment.UPDATE, Deployment.RETRY) and not is_rotation
        service = service_writes.set_spec(tx, service, spec, note, is_deployment=is_deployment)
        replicas.limit_start(tx, member, service, times.seconds(note.time), rng)
    is_start = member.change == Deployment.START_SERVICE
    for task in (manual_starts.find_down if is_start else manual_starts.find_failed)(tx, service):
        if task.slot in member.slots or not member.slots:
            manual_starts.start(tx, task, times.seconds(note.time), rng)
    return service


def _stop_or_start(tx: ReadTx, member: Member, service: api.Service) -> api.ServiceSpec | None:
    """Return the spec that stops or starts a service, or None if there is nothing to do."""
    current = tx.tasks.find(by.service(service.id))
    is_awaited = any(map(tasks.is_terminal, current)) and member.name in dependencies.awaited(
        stack_history.list_services(tx, stack_history.stack_of(service.spec))
    )
    if member.change == Deployment.STOP_SERVICE:
        is_stopped = stopping.is_stopped(service.spec)
        member.remark = "is already stopped" if is_stopped else "has already finished"
        return switching.to_stop(service, current, is_awaited=is_awaited)
    member.remark = "is not stopped"
    if runs.is_scheduled(service) and not runs.has_schedule(service):
        member.remark = f"has no schedule: `swarmd restart {member.name}` runs it"
    elif runs.has_schedule(service) and options.of_service(service.spec).schedule_paused:
        command = f"swarmctl service update --no-schedule-paused {member.name}"
        member.remark = f"has a paused schedule: `{command}` resumes it"
    if not member.is_named and _is_abandoned_migration(tx, service):
        return None
    spec = switching.to_start(service, current, is_awaited=is_awaited, is_named=member.is_named)
    if spec is None and member.is_named:
        member.remark = switching.describe_completed(service)
    is_down = manual_starts.find_down(tx, service) or switching.is_starting(service, current)
    return spec if is_down or spec != service.spec else None


def _is_abandoned_migration(tx: ReadTx, service: api.Service) -> bool:
    """Return whether the job belongs to a failed deployment, and its dependents can do without."""
    name, dependents = service.spec.annotations.name, exclusive.awaiting(tx, service)
    if not dependents or any(start_order.needs_success(tx, item, [name]) for item in dependents):
        return False
    history = stack_history.read(tx, stack_history.stack_of(service.spec))
    return stack_history.has_failed(history.revisions[-1])


@contextmanager
def _naming_errors(member: Member) -> Iterator[None]:
    try:
        yield
    except SwarmError as error:
        verb = _VERBS.get(member.change, "update")
        raise from_status(
            error.status, f"failed to {verb} service {member.name}: {error}"
        ) from error
