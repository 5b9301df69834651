"""The transactions that create and update services."""

import functools
import os
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.revisions_pb2 import RevisionNote, StartCanaryRequest
from swarmd.common import ids
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    InvalidArgumentError,
    NameConflictError,
    NotFoundError,
    OutOfSequenceError,
)
from swarmd.rpc import origin
from swarmd.rpc.sockets import user_name
from swarmd.rules.lifecycle import stopping, switching
from swarmd.rules.networking import domains
from swarmd.rules.releases import _builds, canaries, revisions, rollbacks
from swarmd.rules.runtime import confinement, replica_data
from swarmd.rules.settings import options, spec_defaults
from swarmd.store import ReadTx, WriteTx, by
from swarmd.store.transaction import MAX_BYTES
from workers.manager.common.history import (
    builds,
    migrations,
    record_creation,
    record_update,
    recording,
    stack_history,
    verdict,
)
from workers.manager.common.placement import unfinished_updates
from workers.manager.control import canary_rules, env_formats, job_changes, spec_checks
from workers.manager.control.access import restores
from workers.manager.control.access.permissions import Permissions
from workers.manager.control.handlers import Context
from workers.manager.control.service_checks import check_service_spec

_SERVICE_OVERHEAD_BYTES: Final = 8_192  # reserved for fields other than the specs, such as runs
_State = api.UpdateStatus.UpdateState
_ROLLBACK_STATES: Final = frozenset({_State.ROLLBACK_STARTED, _State.ROLLBACK_PAUSED})


def get_origin(tx: ReadTx, context: Context) -> api.Service.Origin:
    """Describe the client of a call, including the node that it connected to."""
    if context is None:  # a call from within this process
        return api.Service.Origin()
    result = origin.decode(context.invocation_metadata())
    node = tx.nodes.get(context.caller.node_id)
    hostname = "" if node is None else node.description.hostname
    account = context.caller.account
    permissions = None if account is None else Permissions(account, tx.grants.find())
    result.limited = permissions is not None and not permissions.is_admin
    grants = permissions.grants if permissions and result.limited else []
    result.grant_ids[:] = sorted(grant.id for grant in grants)
    # Root can act for any user, as with sudo. So can the node's user, who runs the web process.
    if account or context.caller.user not in ("", "root", user_name(os.getuid())):
        result.author = context.caller.user
    result.author = f"{result.author or 'API client'} on {hostname or context.caller.node_id}"
    return result


def new_note(
    tx: ReadTx, cause: RevisionNote.Cause.ValueType, context: Context, now: float
) -> RevisionNote:
    """Describe a call for the revision history."""
    return RevisionNote(cause=cause, time=times.timestamp(now), origin=get_origin(tx, context))


def restore_defaults(tx: ReadTx, *specs: api.ServiceSpec) -> None:
    """Add the defaults that a stack keeps to a client's specs. A rollback restores its own."""

    @functools.cache
    def of_stack(stack: str) -> spec_defaults.Kept | None:
        return spec_defaults.kept_by(item.spec for item in stack_history.list_services(tx, stack))

    for spec in filter(stack_history.stack_of, specs):
        stored = [item.spec for item in tx.services.find(by.name(spec.annotations.name))]
        for old in stored:
            spec_defaults.carry_over(spec, old)
        kept = spec_defaults.kept_by(stored) if stored else of_stack(stack_history.stack_of(spec))
        spec_defaults.apply_kept(spec, kept)


def new_service(
    spec: api.ServiceSpec, now: float, rng: Random, *, is_restored: bool = False
) -> api.Service:
    """Complete a spec, check its form, and build a service from it."""
    domains.mark(spec)
    replica_data.mark(spec)
    check_service_spec(spec)
    service = api.Service(id=ids.new_id(rng), spec=spec, spec_version=api.Version())
    confinement.mark(service.spec)
    if services.is_job(service):
        job_changes.initialize(service, now, is_restored=is_restored)
    return service


def create(tx: WriteTx, service: api.Service, now: float) -> api.Service:
    """Check a new service against the other objects, and store it."""
    spec_checks.check(spec_checks.Change(tx, service.spec, None, service.origin, now))
    return _create(tx, service)


def recreate(
    tx: WriteTx,
    spec: api.ServiceSpec,
    note: RevisionNote,
    rng: Random,
    scale: api.Service.Scale | None = None,
) -> api.Service:
    """Create a service as part of a larger change to its stack."""
    now = times.seconds(note.time)
    service = new_service(spec, now, rng, is_restored=note.cause in recording.ROLLBACKS)
    if services.is_job(service) and note.cause not in recording.ROLLBACKS:
        job_changes.skip_if_completed(tx, service, now)
    service.origin.CopyFrom(note.origin)
    if scale is not None:
        service.deployed_scale.CopyFrom(scale)
    create(tx, service, now)
    record_creation(tx, service, note)
    return service


def update(
    tx: WriteTx,
    request: api.UpdateServiceRequest,
    note: RevisionNote,
    *,
    is_deployment: bool = False,
    is_routine: bool = False,
) -> api.Service:
    """Replace a service's spec, or roll it back to the previous one.

    If it `is_deployment`, a forced update is no request to run a scheduled job. If it `is_routine`,
    it restarts a release that works.
    """
    rolls_back = request.rollback == api.UpdateServiceRequest.Rollback.PREVIOUS
    if rolls_back:
        old, service = _begin_rollback(tx, request.service_id, note)
    else:
        builds.carry_over(request.spec, get_service(tx, request.service_id).spec)
        old, service = _begin_update(tx, request.service_id, request.spec, note)
    service.meta.version.CopyFrom(request.service_version)
    if rolls_back:
        _roll_back(service)
        _start_rollback(tx, service, note)
    elif canaries.only_scales(old, request.spec):
        canary_rules.scale(service, request.spec)
    elif not unfinished_updates.is_unfinished(tx, old, times.seconds(note.time)):
        keeps_previous = _only_stops_or_starts(old.spec, request.spec)
        _replace_spec(service, request.spec, keeps_previous=keeps_previous)
        builds.note_restart(service, old.spec, note)
        _force_update_for_options(service, old)
    elif unfinished_updates.replaces_tasks(tx, old, request.spec):
        keeps_previous = _keeps_target(tx, old, request.spec, times.seconds(note.time))
        _replace_spec(service, request.spec, keeps_previous=keeps_previous)
        builds.note_restart(service, old.spec, note)
        _force_update_for_options(service, old)
    else:
        _amend_spec(service, request.spec)
    if request.all_at_once:
        service.all_at_once_version = service.spec_version.index
    if is_routine:
        service.routine_restart_version = service.spec_version.index
    _check_automatic_rollback(tx, service, old, note)
    return _finish_update(tx, service, old, note, is_deployment=is_deployment)


def _check_automatic_rollback(
    tx: ReadTx, service: api.Service, old: api.Service, note: RevisionNote
) -> None:
    """Check the target of a new release's failure action, if it is older than the replaced spec."""
    rolls_back = service.spec.update.failure_action == api.UpdateConfig.ROLLBACK
    if not (note.origin.limited and rolls_back and service.HasField("previous_spec")):
        return
    if not any(revisions.is_same(old.spec, spec) for spec in (service.spec, service.previous_spec)):
        restores.check(tx, service.previous_spec, old.spec, note.origin)


def set_spec(
    tx: WriteTx,
    service: api.Service,
    spec: api.ServiceSpec,
    note: RevisionNote,
    *,
    is_deployment: bool = False,
) -> api.Service:
    """Update a service that was read in this transaction."""
    request = api.UpdateServiceRequest(
        service_id=service.id, service_version=service.meta.version, spec=spec
    )
    return update(tx, request, note, is_deployment=is_deployment)


def start_canary(tx: WriteTx, request: StartCanaryRequest, note: RevisionNote) -> api.Service:
    """Replace a service's spec, but limit the update to some of its replicas."""
    restore_defaults(tx, request.spec)
    env_formats.select_for_new_secrets(tx, request.spec, request.service_id)
    builds.carry_over(request.spec, get_service(tx, request.service_id).spec)
    old, service = _begin_update(tx, request.service_id, request.spec, note)
    if request.service_version != old.meta.version:
        raise OutOfSequenceError
    _replace_spec(service, request.spec)
    _force_update_for_options(service, old)
    canary_rules.start(tx, service, old, request.replicas, times.seconds(note.time))
    return _finish_update(tx, service, old, note)


def restore(
    tx: WriteTx, service_id: str, spec: api.ServiceSpec, version: api.Version, note: RevisionNote
) -> api.Service:
    """Roll a service back to an earlier spec, which had the given spec version."""
    restores.check(tx, spec, get_service(tx, service_id).spec, note.origin)
    old, service = _begin_update(tx, service_id, spec, note, is_rollback=True)
    if (
        not canaries.is_active(old)
        and unfinished_updates.is_unfinished(tx, old, times.seconds(note.time))
        and not unfinished_updates.replaces_tasks(tx, old, spec)
    ):
        _amend_spec(service, spec)
        return _finish_update(tx, service, old, note)
    _replace_spec(service, spec)
    _force_update_for_options(service, old)
    # As in any rollback, the lower version shows that dependencies need not be waited for.
    service.spec_version.CopyFrom(version)
    if not services.is_job(service):
        _start_rollback(tx, service, note)
    return _finish_update(tx, service, old, note)


def resume_rollback(tx: WriteTx, service_id: str, note: RevisionNote) -> bool:
    """Repeat a paused rollback, and return whether there was one.

    It replaces the failed replicas again, so that it stops no working one if it still fails.
    """
    old = get_service(tx, service_id)
    if old.update_status.state != _State.ROLLBACK_PAUSED or stopping.is_stopped(old.spec):
        return False
    service = tx.services.copy(service_id)
    if unfinished_updates.is_unfinished(tx, old, times.seconds(note.time)):
        _replace_spec(service, switching.forced(old.spec), keeps_previous=True)
    _start_rollback(tx, service, note)
    _finish_update(tx, service, old, note)
    return True


def _begin_update(
    tx: WriteTx,
    service_id: str,
    spec: api.ServiceSpec,
    note: RevisionNote,
    *,
    is_rollback: bool = False,
) -> tuple[api.Service, api.Service]:
    """Complete and validate a new spec, and return the stored service and a copy to modify."""
    old = get_service(tx, service_id)
    confinement.mark(spec, old.spec)
    domains.mark(spec)
    replica_data.mark(spec)
    change = spec_checks.Change(tx, spec, old, note.origin, times.seconds(note.time))
    spec_checks.check(change, is_rollback=is_rollback)
    return old, tx.services.copy(service_id)


def _begin_rollback(
    tx: WriteTx, service_id: str, note: RevisionNote
) -> tuple[api.Service, api.Service]:
    """Validate the previous spec, and return the stored service and a copy to modify.

    The spec in the request is irrelevant, and may be invalid if it is the reason for the rollback.
    """
    old = get_service(tx, service_id)
    if not old.HasField("previous_spec"):
        raise FailedPreconditionError(f"service {old.id} does not have a previous spec")
    restores.check(tx, old.previous_spec, old.spec, note.origin)
    rollbacks.check_previous(old, stack_history.read_service(tx, old))
    change = spec_checks.Change(tx, old.previous_spec, old, note.origin, times.seconds(note.time))
    try:
        spec_checks.check(change, is_rollback=True)
    except InvalidArgumentError as error:
        name = old.spec.annotations.name
        raise FailedPreconditionError(
            f"cannot roll back service {name}: {error};"
            f" choose another revision from `swarmctl service history {name}`"
        ) from error
    return old, tx.services.copy(service_id)


def _finish_update(
    tx: WriteTx,
    service: api.Service,
    old: api.Service,
    note: RevisionNote,
    *,
    is_deployment: bool = False,
) -> api.Service:
    if services.is_job(service):
        job_changes.carry_over(tx, service, old, times.seconds(note.time))
    if service.deployed_scale.held and not stopping.is_stopped(service.spec):
        service.deployed_scale.held = service.deployed_scale.stopped = False
    if service.spec_version != old.meta.version:
        service.amended_version = old.meta.version.index
    migrations.record_update(tx, old, service, note, is_deployment=is_deployment)
    record_update(tx, old, service, note)
    if services.is_job(service):
        job_changes.after_update(tx, service, old, note, is_deployment=is_deployment)
    return tx.services.update(service)


def get_service(tx: ReadTx, service_id: str) -> api.Service:
    service = tx.services.get(service_id)
    if service is None:
        raise NotFoundError("service", service_id)
    return service


def _create(tx: WriteTx, service: api.Service) -> api.Service:
    try:
        return tx.services.create(service)
    except NameConflictError as error:
        name = service.spec.annotations.name
        # Clients match on SwarmKit's prefix. The rest is for users.
        message = f"name conflicts with an existing object: service {name} already exists"
        raise AlreadyExistsError(message) from error


def _force_update_for_options(service: api.Service, old: api.Service) -> None:
    """Replace the tasks if the update changes their build, or an option that applies at a start.

    The orchestrators could compare labels instead, but stored tasks can have outdated labels,
    and an upgrade must not restart those. Jobs do not need it, because each run has new tasks.
    """

    def starts_like(other: api.ServiceSpec) -> bool:
        has_settings = options.task_settings(service.spec) == options.task_settings(other)
        return has_settings and not _builds.is_rebuilt(service.spec, other)

    if services.is_job(service) or starts_like(old.spec):
        return
    task = service.spec.task
    current, previous = old.spec.task.force_update, old.previous_spec.task.force_update
    if task.force_update == previous != current and starts_like(old.previous_spec):
        return  # a client-side rollback keeps the tasks that were never updated
    task.force_update = max(task.force_update, (max(current, previous) + 1) % (1 << 64))


def _replace_spec(
    service: api.Service, spec: api.ServiceSpec, *, keeps_previous: bool = False
) -> None:
    if keeps_previous:
        _scale_previous_spec(service, spec)
    else:
        service.previous_spec.CopyFrom(service.spec)
        service.previous_spec_version.CopyFrom(service.spec_version)
    service.ClearField("canary")
    _set_spec(service, spec)
    # Tasks record this version of the spec. It is never compared with the service's own version,
    # which increases with this update.
    service.spec_version.index = services.next_spec_version(service)
    service.ClearField("update_status")


def _amend_spec(service: api.Service, spec: api.ServiceSpec) -> None:
    """Change a spec without affecting the unfinished update or the target of a rollback."""
    if stopping.is_stopped(spec) and not services.update_paused(service):
        _replace_spec(service, spec, keeps_previous=True)  # no task is left to update
    else:
        _scale_previous_spec(service, spec)
        _set_spec(service, spec)


def _set_spec(service: api.Service, spec: api.ServiceSpec) -> None:
    service.spec.CopyFrom(spec)
    if service.ByteSize() > MAX_BYTES - _SERVICE_OVERHEAD_BYTES:
        service.ClearField("previous_spec")  # give up the rollback rather than fail the update
        service.ClearField("previous_spec_version")


def _scale_previous_spec(service: api.Service, spec: api.ServiceSpec) -> None:
    """Copy a changed replica count to the previous spec, so that a rollback does not undo it."""
    old, new = stopping.started(service.spec), stopping.started(spec)
    if service.HasField("previous_spec") and old.replicated != new.replicated:
        service.previous_spec.CopyFrom(revisions.with_scale_of(service.previous_spec, new))


def _keeps_target(tx: ReadTx, service: api.Service, spec: api.ServiceSpec, now: float) -> bool:
    """Return whether a change during an unfinished update leaves the rollback target alone.

    A spec whose update is paused, has not begun or has no ready task never becomes the target, nor
    does a retry.
    """
    if service.update_status.state in _ROLLBACK_STATES or not service.HasField("previous_spec"):
        return False
    if revisions.is_same(service.spec, spec):
        return True
    is_proven = services.update_in_progress(service) and not verdict.is_bad(tx, service, now, spec)
    return not is_proven and not revisions.is_same(service.previous_spec, spec)


def _only_stops_or_starts(old: api.ServiceSpec, new: api.ServiceSpec) -> bool:
    switches = stopping.is_stopped(old) != stopping.is_stopped(new)
    return switches and stopping.started(old) == stopping.started(new)


def _roll_back(service: api.Service) -> None:
    """Swap the current and previous specs, so that a second rollback undoes the first."""
    current = api.Service(spec=service.spec, spec_version=service.spec_version)
    keep_state = stopping.stopped if stopping.is_stopped(service.spec) else stopping.started
    service.spec.CopyFrom(keep_state(service.previous_spec))
    service.spec_version.CopyFrom(service.previous_spec_version)
    service.previous_spec.CopyFrom(current.spec)
    service.previous_spec_version.CopyFrom(current.spec_version)
    service.ClearField("canary")


def _start_rollback(tx: ReadTx, service: api.Service, note: RevisionNote) -> None:
    service.update_status.Clear()
    service.update_status.state = _State.ROLLBACK_STARTED
    operation = tx.deployments.get(note.origin.client)
    undoes_itself = operation is not None and operation.action == operation.DEPLOY
    is_automatic = undoes_itself or note.cause == RevisionNote.AUTOMATIC_ROLLBACK
    kind = "automatic" if is_automatic else "manually requested"
    service.update_status.message = f"{kind} rollback"
    service.update_status.started_at.CopyFrom(note.time)
