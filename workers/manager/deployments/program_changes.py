"""Plan the change that a repeated `start NAME -- COMMAND` makes to a service, and its rollback."""

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import spec_diff
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.history import recording, service_history, verdict
from workers.manager.control import env_formats, restore, service_writes
from workers.manager.deployments import changes, operations, retries


def plan(
    tx: ReadTx, request: StartOperationRequest, deployment: Deployment, now: float
) -> list[str]:
    """Describe the differences. If there are none, the deployment only starts the service."""
    service, spec = service_writes.get_service(tx, request.service_ids[0]), request.spec
    name = service.spec.annotations.name
    if service.spec_version.index != request.spec_version:
        raise FailedPreconditionError(f"another client has just changed {name}: try again")
    env_formats.select_for_new_secrets(tx, spec, service.id)
    if not (differences := spec_diff.compare(stopping.started(service.spec), spec)):
        # Between two crashes, a start would find nothing to do.
        is_retry = not services.is_job(service) and retries.is_needed(tx, service, now)
        deployment.action = Deployment.RESTART if is_retry else Deployment.START
        start = StartOperationRequest(action=deployment.action, service_ids=[service.id])
        operations.plan(tx, start, deployment)
        return []
    spec.annotations.labels[labels.STARTED_BY] = request.started_by
    member = deployment.members.add(
        change=Deployment.UPDATE, pending=True, is_named=True, halted=True
    )
    changes.observe(tx, member, service)
    operations.describe(deployment, [name], [service])
    deployment.rollback_on_failure = True
    if not services.is_job(service):  # its run has already had its effect
        _take_checkpoint(tx, service, spec, deployment.checkpoint, now)
    return [spec_diff.describe(item) for item in differences if item.key != labels.ENV_FILE_NAMES]


def _take_checkpoint(
    tx: ReadTx,
    service: api.Service,
    spec: api.ServiceSpec,
    checkpoint: Deployment.Checkpoint,
    now: float,
) -> None:
    """Choose the last revision that has not failed and can run. There may be none."""
    history, changed = service_history.read(tx, service), api.Service(spec=spec)
    if verdict.is_bad(tx, service, now, spec):
        history.pop()
    usable = (
        revision.number
        for revision in history
        if not revision.failed
        and not restore.find_problem(tx, revision)
        and not restore.find_placement_problem(tx, changed, revision)
    )
    checkpoint.revision = max(usable, default=0)
    name = service.spec.annotations.name
    checkpoint.replicas[name] = stopping.started(service.spec).replicated.replicas
    if stopping.is_stopped(service.spec):
        checkpoint.stopped.append(name)


def roll_back(tx: WriteTx, deployment: Deployment, now: float) -> None:
    """Return the service to the checkpoint. Raise SwarmError if that is refused."""
    service_id = deployment.members[0].service_id
    note = changes.new_note(deployment, RevisionNote.AUTOMATIC_ROLLBACK, now)
    note.restored = deployment.restored = deployment.checkpoint.revision
    service = service_writes.get_service(tx, service_id)
    restore.restore_service(tx, service, note, deployment.checkpoint)
    recording.record_undone(tx, service_writes.get_service(tx, service_id), note)
    member = deployment.rollback_members.add(change=Deployment.RESTORE, is_named=True, halted=True)
    changes.observe(tx, member, service_writes.get_service(tx, service_id))
