"""The changes that a deployment makes to services."""

from collections.abc import Collection, Iterable, Iterator, Mapping, MutableSequence
from contextlib import contextmanager
from itertools import islice
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackHistory
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc.errors import from_status
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.schedules import Overlap
from swarmd.rules.lifecycle import dependencies, manual_changes, stopping, switching, task_restarts
from swarmd.rules.releases import canaries, deployments, revisions
from swarmd.rules.replicas.releases import has_release
from swarmd.rules.replicas.state import WORKING
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.settings import options
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.history import (
    job_runs,
    migrations,
    record_removal,
    recording,
    service_history,
    stack_history,
    verdict,
)
from workers.manager.common.placement import exclusive, unfinished_updates
from workers.manager.control import restore, service_writes
from workers.manager.control.service_checks import check_service_spec
from workers.manager.deployments import build_tasks, job_notices, pruning, replicas
from workers.manager.orchestrators import manual_starts, start_order

Member = Deployment.Member
# A transaction must stay small and short. It stores each spec up to four times.
_MAX_BATCH_SERVICES: Final = 50
_MAX_BATCH_BYTES: Final = 200 << 10
_VERBS: Final = {
    Deployment.CREATE: "create",
    Deployment.REMOVE: "remove",
    Deployment.RESTART_SERVICE: "restart",
}


def new_note(
    deployment: Deployment, cause: RevisionNote.Cause.ValueType, now: float
) -> RevisionNote:
    return RevisionNote(cause=cause, time=times.timestamp(now), origin=deployment.origin)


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
    note = new_note(deployment, RevisionNote.UPDATE, now)
    note.restored = deployment.restored  # The retries of a rollback adopt no other build.
    build_tasks.delete(tx, deployment)
    with recording.batch(tx):
        for member in _batch(tx, (item for item in pending if item.step == step), specs):
            service, spec = tx.services.get(member.service_id), specs.get(member.name)
            with _naming_errors(member):
                if is_late and member.change and service and is_running_migration(tx, service):
                    raise FailedPreconditionError("it is running: try again when it has finished")
                if service and spec and member.is_migration and is_needed_again(tx, service, spec):
                    _forget_schedule(tx, service.id)
                if member.staged and spec:
                    tx.revisions.delete(_staged_id(deployment, member))
                    spec = _with_manual_changes(member, spec, service)
                _apply(tx, member, spec, note, rng)
            if changed := tx.services.get(member.service_id):
                deployment.warnings.extend(job_notices.describe_runs(service, changed))
                if member.change == Deployment.RESTART_SERVICE:
                    deployment.warnings.extend(job_notices.describe_schedule(service, changed))
            elif service:
                deployment.warnings.extend(job_notices.describe_removal(service))
    _note_next_step(deployment)


def _batch(
    tx: ReadTx, members: Iterable[Member], specs: Mapping[str, api.ServiceSpec]
) -> Iterator[Member]:
    """Yield the first members, for as long as their changes fit into a transaction."""
    size = 0
    for index, member in enumerate(islice(members, _MAX_BATCH_SERVICES)):
        written = tx.services.get(member.service_id), specs.get(member.name)
        size += max((item.ByteSize() for item in written if item is not None), default=0)
        if index and size > _MAX_BATCH_BYTES:
            return
        yield member


def _note_next_step(deployment: Deployment) -> None:
    staged = (member for member in deployment.members if member.pending and member.staged)
    deployment.next_step = min((member.step for member in staged), default=0)


def stage(
    tx: WriteTx,
    deployment: Deployment,
    specs: Mapping[str, api.ServiceSpec],
    builds: Mapping[str, list[api.Task]],
    *,
    now: float,
    rng: Random,
) -> None:
    """Store the next specs, so that any leader can apply them, and start their builds."""
    unstaged = (item for item in deployment.members if item.pending and not item.staged)
    for member in _batch(tx, unstaged, specs):
        key, member.staged = _staged_id(deployment, member), True
        tx.revisions.create(Revision(id=key, service_id=deployment.id, spec=specs[member.name]))
        build_tasks.start(tx, member, builds.get(member.name, ()), now, rng)
    _note_next_step(deployment)


def _staged_id(deployment: Deployment, member: Member) -> str:
    return f"{deployment.id}-{member.name}"


def staged_specs(tx: WriteTx, deployment: Deployment) -> dict[str, api.ServiceSpec]:
    """Return copies of the specs that wait for their steps. An older leader deletes them."""
    stored = tx.revisions.find(by.service(deployment.id))
    specs = {item.spec.annotations.name: tx.revisions.copy(item.id).spec for item in stored}
    for member in deployment.members:
        if member.pending and member.staged and member.name not in specs:
            raise FailedPreconditionError(f"the spec of {member.name} was lost: deploy again")
    return specs


def _with_manual_changes(
    member: Member, spec: api.ServiceSpec, service: api.Service | None
) -> api.ServiceSpec:
    """Keep what an operator has scaled, stopped or restarted since the spec was staged."""
    if service is None or service.spec_version.index == member.spec_version:
        return spec
    if member.HasField("declared") and not lacks_scale(member, service):
        spec = revisions.with_scale_of(spec, service.spec)
    spec.task.force_update = max(spec.task.force_update, service.spec.task.force_update)
    return spec


def _retire(
    tx: WriteTx, service: api.Service, spec: api.ServiceSpec, note: RevisionNote
) -> api.Service:
    """Give a pruned service its last spec. A rollback or the next deployment undoes the stop."""
    if spec == service.spec:
        return service
    retired = service_writes.set_spec(tx, service, spec, note, is_deployment=True)
    if stopping.is_stopped(spec) and not stopping.is_stopped(service.spec):
        return hold(tx, service.id)
    return retired


def hold(tx: WriteTx, service_id: str) -> api.Service:
    """Record that a deployment has stopped the service, and not an operator."""
    service = tx.services.copy(service_id)
    service.deployed_scale.stopped = service.deployed_scale.held = True
    return tx.services.update(service)


def delete_pruned(tx: WriteTx, deployment: Deployment, now: float) -> bool:
    """Delete the next of the services that are out of use, and return whether none is left."""
    cause = RevisionNote.STACK_ROLLBACK if deployment.restored else RevisionNote.UPDATE
    note = new_note(deployment, cause, now)
    note.restored = deployment.restored
    pruned = [
        member
        for member in deployments.current_members(deployment)
        if member.change == Deployment.REMOVE and tx.services.get(member.service_id)
    ]
    deleted = list(_batch(tx, pruned, {}))
    with recording.batch(tx):
        for member in deleted:
            record_removal(tx, service_writes.get_service(tx, member.service_id), note)
    return len(deleted) == len(pruned)


def is_needed_again(tx: ReadTx, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return whether a job that others wait for loses its schedule, and has not succeeded."""
    if not runs.is_scheduled(service) or labels.CRON in spec.annotations.labels:
        return False
    return not any(
        task.status.state == api.TaskState.COMPLETE and has_release(task, spec)
        for task in job_runs.list_tasks(tx, service)
    )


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
) -> None:
    member.pending, service = False, tx.services.get(member.service_id)
    if member.change == Deployment.CREATE:
        assert spec is not None
        created = RevisionNote(cause=RevisionNote.CREATE, time=note.time, origin=note.origin)
        scale = member.declared if member.HasField("declared") else None
        observe(tx, member, service_writes.recreate(tx, spec, created, rng, scale))
    elif service is None:
        return  # another client removed it, which tracking reports
    elif member.change == Deployment.REMOVE and spec:
        observe(tx, member, _retire(tx, service, spec, note))
    elif member.change == Deployment.REMOVE:
        record_removal(tx, service, note)
    elif member.HasField("replica"):
        replicas.apply(tx, member, service, times.seconds(note.time), rng)
    elif member.change == Deployment.RESTART_SERVICE:
        observe(tx, member, _restart(tx, member, service, note, rng))
    else:
        updated = _update(tx, member, spec, note, rng)
        observe(tx, member, updated)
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
        service = service_writes.update(tx, request, note)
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
) -> api.Service:
    """Change the service's spec, and start the replicas that the change is meant to run."""
    service = service_writes.get_service(tx, member.service_id)
    if lacks_scale(member, service):
        service = _store_scale(tx, service.id, member.declared)
    if member.change == Deployment.STOP_SERVICE and member.is_named and runs.has_schedule(service):
        service = _hold_schedule(tx, service.id)
    if (spec := spec or _stop_or_start(tx, member, service)) is None:
        member.change = Deployment.NONE
        return service
    if spec != service.spec:
        check_service_spec(spec)
        is_deployment = member.change in (Deployment.UPDATE, Deployment.RETRY)
        service = service_writes.set_spec(tx, service, spec, note, is_deployment=is_deployment)
        replicas.limit_start(tx, member, service, times.seconds(note.time), rng)
    is_start = member.change == Deployment.START_SERVICE
    for task in (manual_starts.find_down if is_start else manual_starts.find_failed)(tx, service):
        if task.slot in member.slots or not member.slots:
            manual_starts.start(tx, task, times.seconds(note.time), rng)
    return service


def lacks_scale(member: Member, service: api.Service) -> bool:
    """Return whether the service has yet to store the scale that its file declares."""
    is_stored = service.HasField("deployed_scale") and service.deployed_scale == member.declared
    return member.HasField("declared") and not is_stored


def _store_scale(tx: WriteTx, service_id: str, scale: api.Service.Scale) -> api.Service:
    service = tx.services.copy(service_id)
    service.deployed_scale.CopyFrom(scale)
    return tx.services.update(service)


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


def observe(tx: ReadTx, member: Member, service: api.Service) -> None:
    """Record the state in which the deployment leaves a service."""
    member.name, member.service_id = service.spec.annotations.name, service.id
    member.spec_version = service.spec_version.index
    member.revision = service_history.read(tx, service)[-1].number
    member.stopped = stopping.is_stopped(service.spec)


def needs_retry(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether the service would fail again at once, unless its tasks are replaced."""
    if canaries.is_active(service) or stopping.is_stopped(service.spec):
        return False
    if runs.is_restored(service) or task_restarts.is_manual_script(service):
        return False
    if services.update_paused(service) and unfinished_updates.is_unfinished(tx, service, now):
        return not _has_recovered_from_restart(tx, service, now)
    return verdict.is_failing(tx, service, now)


def retries_in_rollback(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Like `needs_retry`, but leave a finished job alone unless another service needs it."""
    is_finished = services.is_job(service) and not exclusive.awaiting(tx, service)
    return not is_finished and needs_retry(tx, service, now)


def _has_recovered_from_restart(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether a paused update has only restarted the replicas, and they all work again."""
    is_restart = revisions.is_same(service.previous_spec, service.spec)
    if not is_restart or unfinished_updates.outdated(tx, service):
        return False
    return Summary(facts_of(tx, service, now)).state in WORKING


def restore_stack(
    tx: WriteTx,
    history: StackHistory,
    target: Deployment.Checkpoint,
    note: RevisionNote,
    rng: Random,
    *,
    warnings: MutableSequence[str],
    skipped: Collection[str] = (),
    pruned: Collection[str] = (),
) -> list[Member]:
    """Restore a revision, and return the services that changed, have failed or still roll back."""
    now, before = times.seconds(note.time), by_name(tx, history.name)
    declared = stack_history.declared_replicas(history, target.revision)
    kept = restore.get_revision(history, target.revision).members
    finishing = {
        name: service
        for name, service in before.items()
        if name not in kept and runs.is_scheduled(service) and runs.active(service)
    }
    with recording.batch(tx):
        result = restore.restore_stack(
            tx, history, target, note, rng, skipped={*skipped, *finishing}
        )
        for service in finishing.values():
            _retire(tx, service, pruning.retired_spec(tx, service, ()), note)
        for name, service in sorted(by_name(tx, history.name).items()):
            old, new = (
                manual_changes.scale_of(item.spec) for item in (before.get(name, service), service)
            )
            if new != old:  # The restored count may be a manual one, unlike that of the file.
                last = service.deployed_scale if service.HasField("deployed_scale") else new
                scale = api.Service.Scale(
                    replicas=declared.get(name, last.replicas),
                    stopped=last.stopped if new.stopped == old.stopped else new.stopped,
                )
                recording.record_scale(tx, _store_scale(tx, service.id, scale), last.replicas, note)
    members = [
        Member(name=name, service_id=service_id, change=Deployment.REMOVE)
        for service_id, name in sorted(result.removed.items(), key=lambda item: item[1])
    ]
    for name, service in sorted(by_name(tx, history.name).items()):
        if name not in pruned:
            warnings.extend(job_notices.describe_schedule(before.get(name), service))
        member = Member(pending=name in skipped)
        observe(tx, member, service)
        if name in finishing:
            member.change = Deployment.REMOVE
        elif service.id in result.created:
            member.change = Deployment.CREATE
        elif service.id in result.updated or member.pending:
            member.change = Deployment.RESTORE
        elif not (services.rolling_back(service) or retries_in_rollback(tx, service, now)):
            continue
        members.append(member)
    return members


def by_name(tx: ReadTx, stack: str) -> dict[str, api.Service]:
    return {item.spec.annotations.name: item for item in stack_history.list_services(tx, stack)}


def running_migrations(tx: ReadTx, stack: str) -> set[str]:
    """Return the names of the services that run to completion and have a running task."""
    return {name for name, item in by_name(tx, stack).items() if is_running_migration(tx, item)}


def is_running_migration(tx: ReadTx, service: api.Service) -> bool:
    own = [] if runs.is_scheduled(service) else tx.tasks.find(by.service(service.id))
    # The label remains if the deployment has ended before it added the migration's dependents.
    runs_once = migrations.runs_once(tx, service)
    return any((runs_once or tasks.runs_once(task)) and _is_started(tx, task) for task in own)


def _is_started(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the task runs, or may start before its node learns of a change."""
    is_wanted = task.desired_state >= api.TaskState.RUNNING and tasks.is_wanted_job(task)
    return is_wanted and start_order.holds_slot(tx, task)
