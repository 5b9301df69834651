"""The Releases gRPC service: revision history, rollbacks, previews and canary updates."""

from dataclasses import asdict
from random import Random

from swarmd import api
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.api.protos.revisions_pb2_grpc import ReleasesServicer
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError, NotFoundError
from swarmd.rules.releases import deployments, rollbacks
from swarmd.store import ReadTx, Store, WriteTx
from workers.manager.common.history import (
    retention,
    secret_rotation,
    service_history,
    stack_history,
    verdict,
)
from workers.manager.control import canary_rules, preview, restore, service_writes, stack_targets
from workers.manager.control.handlers import Context, invalid_argument
from workers.manager.control.service_checks import check_service_spec
from workers.manager.control.service_writes import get_service


class ReleasesApi(ReleasesServicer):
    """Handlers that read and update the store. The orchestrators react to their changes."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng

    async def ListRevisions(
        self, request: messages.ListRevisionsRequest, context: Context
    ) -> messages.ListRevisionsResponse:
        tx = self._store.view()
        service = get_service(tx, request.service_id)
        history = retention.select(tx, stack_history.read_service(tx, service))
        secrets = secret_rotation.of_service(tx, service, self._clock.now())
        restored = {item.number: secret_rotation.keep(tx, item, secrets) for item in history}
        problems = {number: restore.find_problem(tx, item) for number, item in restored.items()}
        response = messages.ListRevisionsResponse(revisions=history, problems=_non_empty(problems))
        response.revisions[-1].failed = verdict.is_bad(tx, service, self._clock.now())
        operation = tx.deployments.get(history[-1].note.origin.client)
        is_deployed = operation is not None and operation.action == Deployment.DEPLOY
        try:
            _check_undeployed(tx, service)
            target = rollbacks.choose(
                service,
                history,
                lambda item: restored[item.number],
                is_deployed=is_deployed,
                is_unreached=_is_unreached(tx, service, response.revisions[-1]),
            )
        except FailedPreconditionError as error:
            response.rollback.refusal = str(error)
        else:
            response.rollback.CopyFrom(messages.RollbackTarget(**asdict(target)))
        return response

    async def ListStackRevisions(
        self, request: messages.ListStackRevisionsRequest, context: Context
    ) -> messages.ListStackRevisionsResponse:
        tx = self._store.view()
        stack = restore.read_stack(tx, request.name, self._clock.now())
        history, secrets = stack.revisions, secret_rotation.of_stack(tx, stack)
        for revision in history:
            deployment = tx.deployments.get(revision.note.origin.client)
            if deployment is not None and deployments.is_active(deployment):
                revision.outcome = revision.outcome or messages.StackRevision.RUNNING
        problems = {item.number: restore.find_stack_problem(tx, item, secrets) for item in history}
        return messages.ListStackRevisionsResponse(
            revisions=history,
            problems=_non_empty(problems),
            directory=stack.directory,
            earlier_directories=stack.earlier_directories,
            file_choices=stack.file_choices,
            rejected=stack.rejected,
        )

    async def RestoreService(
        self, request: messages.RestoreServiceRequest, context: Context
    ) -> messages.RestoreServiceResponse:
        note = self._note(RevisionNote.ROLLBACK, context)
        note.restored = request.number

        def change(tx: WriteTx) -> messages.RestoreServiceResponse:
            revision = service_history.find(tx, request.service_id, request.number)
            changed = restore.restore_service(tx, get_service(tx, request.service_id), note)
            warnings = secret_rotation.describe(tx, get_service(tx, request.service_id), revision)
            return messages.RestoreServiceResponse(changed=changed, warnings=warnings)

        return await self._store.update(change)

    async def RestoreStack(
        self, request: messages.RestoreStackRequest, context: Context
    ) -> messages.RestoreStackResponse:
        note = self._note(RevisionNote.STACK_ROLLBACK, context)
        note.origin.client, note.origin.deploys_stack = ids.new_id(self._rng), True

        def change(tx: WriteTx) -> messages.RestoreStackResponse:
            history = restore.read_stack(tx, request.name, self._clock.now())
            number = request.number or stack_targets.choose(tx, history)
            target = Deployment.Checkpoint(revision=number, replicas=request.replicas)
            return restore.restore_stack(tx, history, target, note, self._rng)

        return await self._store.update(change)

    async def GetPreview(
        self, request: messages.GetPreviewRequest, context: Context
    ) -> messages.GetPreviewResponse:
        note = self._note(RevisionNote.UPDATE, context)
        return await preview.find_outdated_tasks(self._store, request, note, self._rng)

    async def GetSecretMatch(
        self, request: messages.GetSecretMatchRequest, context: Context
    ) -> messages.GetSecretMatchResponse:
        secret = self._store.view().secrets.get(request.secret_id)
        if secret is None:
            raise NotFoundError("secret", request.secret_id)
        return secret_rotation.compare(self._store.view(), secret, request.sha256)

    async def StartCanary(
        self, request: messages.StartCanaryRequest, context: Context
    ) -> messages.CanaryResponse:
        if not (request.HasField("service_version") and request.HasField("spec")):
            raise invalid_argument()
        check_service_spec(request.spec)
        note = self._note(RevisionNote.CANARY, context)
        service = await self._store.update(
            lambda tx: service_writes.start_canary(tx, request, note)
        )
        return messages.CanaryResponse(service=service)

    async def PromoteCanary(
        self, request: messages.PromoteCanaryRequest, context: Context
    ) -> messages.CanaryResponse:
        def promote(tx: WriteTx) -> api.Service:
            service = tx.services.copy(request.service_id)
            canary_rules.promote(tx, service, self._clock.now(), force=request.force)
            return tx.services.update(service)

        return messages.CanaryResponse(service=await self._store.update(promote))

    def _note(self, cause: RevisionNote.Cause.ValueType, context: Context) -> RevisionNote:
        return service_writes.new_note(self._store.view(), cause, context, self._clock.now())


def _check_undeployed(tx: ReadTx, service: api.Service) -> None:
    """Refuse a plain rollback during a deployment, which may be another client's."""
    stack = stack_history.stack_of(service.spec)
    for item in filter(deployments.is_active, tx.deployments.find()):
        if (item.action, item.subject) == (Deployment.DEPLOY, stack):
            raise FailedPreconditionError(
                f"the deployment of {stack} is still running, so nothing was rolled back: to end"
                f" and undo it, run `swarmd rollback {stack}`"
            )


def _is_unreached(tx: ReadTx, service: api.Service, current: messages.Revision) -> bool:
    """Return whether the stack's last deployment has failed before it changed the service."""
    stack = stack_history.stack_of(service.spec)
    history = stack_history.read(tx, stack).revisions if stack and not current.failed else []
    working = stack_history.last_working(history)
    member = messages.StackRevision.Member(service_id=service.id, revision=current.number)
    is_working = working is not None and member in working.members.values()
    return is_working and history[-1].after_failure


def _non_empty(problems: dict[int, str]) -> dict[int, str]:
    return {number: problem for number, problem in problems.items() if problem}
