"""The Deployments gRPC service."""

import asyncio
import contextlib
import math
import re
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice
from random import Random
from typing import Final

from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsServicer
from swarmd.common.clock import Clock
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError, SwarmError
from swarmd.rules.releases import deployments
from swarmd.rules.releases.verdicts import Verdict
from swarmd.store import ReadTx, Select, Store, WatchOverflowError, WriteTx
from workers.manager.common.write_retry import is_store_failure
from workers.manager.control import domain_checks, service_writes
from workers.manager.control.handlers import Context
from workers.manager.deployments import (
    checkpoints,
    excuses,
    locks,
    outcomes,
    plans,
    previews,
    restored_paths,
    staging,
    steps,
    stopped_stacks,
    tracking,
)
from workers.manager.deployments.statuses import Status, get_status
from workers.manager.relays.node_calls.server import NodeCallRelay

_ID: Final = re.compile(r"[0-9a-z]{25}")
_MIN_WAIT_SECONDS: Final = 0.5
_MAX_WAIT_SECONDS: Final = 3.0
_WAIT_SECONDS_PER_REPLICA: Final = 0.005
_MAX_PROGRESS: Final = 20
_MAX_CHOICES_BYTES: Final = 8192


class DeploymentsApi(DeploymentsServicer):
    """Handlers that read and update the store. DeploymentRunner reacts to their changes."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        rng: Random,
        relay: NodeCallRelay | None = None,
        stat: restored_paths.Stat | None = None,
    ) -> None:
        self._stat = stat
        self._relay = relay
        self._store = store
        self._clock = clock
        self._rng = rng

    async def StartDeployment(
        self, request: messages.StartDeploymentRequest, context: Context
    ) -> messages.StartDeploymentResponse:
        if not (request.subject and Deployment.DEPLOY <= request.action < Deployment.RESTART):
            raise InvalidArgumentError("a deployment needs a known action and a subject")
        if request.file_choices.ByteSize() > _MAX_CHOICES_BYTES:
            raise InvalidArgumentError(
                f"the paths of --env-file have over {_MAX_CHOICES_BYTES} bytes: use fewer files"
            )
        whole_stack = messages.StartOperationRequest(
            action=request.action, stacks=[request.subject]
        )
        await stopped_stacks.prepare(self._store.view(), whole_stack, self._relay)
        # A large deployment takes several transactions, which must not depend on the client.
        return await asyncio.shield(self._start(request, context))

    async def GetRollbackPreview(
        self, request: messages.StartDeploymentRequest, context: Context
    ) -> messages.StartDeploymentResponse:
        _check_id(request)
        if not request.subject or request.action != Deployment.ROLLBACK:
            raise InvalidArgumentError("only the rollback of a stack has this preview")
        origin = service_writes.get_origin(self._store.view(), context)

        def begin(tx: WriteTx) -> Deployment:
            plan = plans.Plan(tx, request, self._clock.now(), self._rng)
            plan.begin(origin)
            return plan.deployment

        try:
            return await self._store.update(partial(previews.preview, request.subject, begin))
        except locks.Blocked as blocked:
            return blocked.response

    async def QueueDeployment(
        self, request: messages.StartDeploymentRequest, context: Context
    ) -> messages.StartDeploymentResponse:
        _check_id(request)
        if not request.subject or request.action not in (Deployment.DEPLOY, Deployment.ROLLBACK):
            raise InvalidArgumentError("only the deployment or rollback of a stack can be queued")
        origin = service_writes.get_origin(self._store.view(), context)

        def enqueue(tx: WriteTx) -> Deployment:
            if (known := tx.deployments.get(request.id)) is not None:
                return known  # the client did not receive the first response
            return plans.Plan(tx, request, self._clock.now(), self._rng).enqueue(origin)

        return messages.StartDeploymentResponse(deployment=await self._store.update(enqueue))

    async def StartOperation(
        self, request: messages.StartOperationRequest, context: Context
    ) -> messages.StartDeploymentResponse:
        others = request.service_ids[request.HasField("spec") :]
        has_targets = bool(request.stacks or others or request.task_ids or request.all_service_ids)
        is_change = request.action == Deployment.SERVICE_CHANGE
        if is_change and request.service_ids and request.started_by and not has_targets:
            return await self._operate(request.action, request, context)
        actions = deployments.OPERATIONS if has_targets else (Deployment.START,)
        if request.action not in actions or has_targets == request.HasField("spec"):
            raise InvalidArgumentError("an operation needs an action, and either targets or a spec")
        await stopped_stacks.prepare(self._store.view(), request, self._relay)
        return await self._operate(request.action, request, context)

    async def AwaitChanges(
        self, request: messages.AwaitChangesRequest, context: Context
    ) -> messages.StartDeploymentResponse:
        return await self._operate(Deployment.SERVICE_CHANGE, request, context)

    async def StartRemoval(
        self, request: messages.StartRemovalRequest, context: Context
    ) -> messages.StartDeploymentResponse:
        return await self._operate(Deployment.REMOVAL, request, context)

    async def _operate(
        self, action: Deployment.Action.ValueType, request: plans.Operation, context: Context
    ) -> messages.StartDeploymentResponse:
        general = messages.StartDeploymentRequest(
            id=request.id, action=action, timeout_seconds=request.timeout_seconds
        )
        return await asyncio.shield(self._start(general, context, request))

    async def _start(
        self,
        request: messages.StartDeploymentRequest,
        context: Context,
        operation: plans.Operation | None = None,
    ) -> messages.StartDeploymentResponse:
        _check_id(request)
        if not 0 <= request.timeout_seconds < math.inf:
            raise InvalidArgumentError("the timeout must be a number of seconds, or 0 for none")
        origin = service_writes.get_origin(self._store.view(), context)

        def begin(tx: WriteTx) -> plans.Plan:
            plan = plans.Plan(tx, request, self._clock.now(), self._rng, operation)
            known = tx.deployments.get(request.id)
            if known is None and request.queued:
                raise FailedPreconditionError("the request has expired: run the command again")
            if known is None or known.state == Deployment.WAITING:
                plan.begin(origin)
            else:  # It was replaced, or the client did not receive the first response.
                plan.deployment = known
            return plan

        try:
            if request.action == Deployment.ROLLBACK and self._stat:
                await restored_paths.check(self._store, request.subject, begin, self._stat)
            plan = await self._store.update(begin)
        except locks.Blocked as blocked:
            return blocked.response
        except SwarmError as error:
            if request.action == Deployment.DEPLOY and not is_store_failure(error):
                with contextlib.suppress(SwarmError):  # the client needs the first error
                    await self._store.update(partial(self._reject, request.subject))
            raise
        deployment = await self._store_rest(plan)
        return messages.StartDeploymentResponse(deployment=deployment, differences=plan.differences)

    async def _store_rest(self, plan: plans.Plan) -> Deployment:
        deployment = plan.deployment
        while plan.specs and deployments.has_unstored_specs(deployment):
            try:
                deployment = await self._store.update(partial(self._store_next, plan))
            except SwarmError as error:
                deployment = await self._store.update(
                    partial(self._fail, deployment.id, str(error))
                )
        return deployment

    async def GetDeploymentCheck(
        self, request: messages.GetDeploymentCheckRequest, context: Context
    ) -> messages.GetDeploymentCheckResponse:
        """Check the domains. The caller's roles were checked before the call got here."""
        tx = self._store.view()
        domain_checks.check(tx, request.specs, service_writes.get_origin(tx, context))
        return messages.GetDeploymentCheckResponse()

    async def RejectDeployment(
        self, request: messages.RejectDeploymentRequest, context: Context
    ) -> messages.RejectDeploymentResponse:
        if not request.name:
            raise InvalidArgumentError("the stack's name must be provided")
        await self._store.update(partial(self._reject, request.name))
        return messages.RejectDeploymentResponse()

    def _reject(self, stack: str, tx: WriteTx) -> None:
        if not any(map(deployments.is_active, locks.history_of(tx, deployments.stack_lock(stack)))):
            checkpoints.confirm_current(tx, stack, self._clock.now())
        outcomes.mark_attempt(tx, stack, failed=True)

    def _store_next(self, plan: plans.Plan, tx: WriteTx) -> Deployment:
        deployment, now = tx.deployments.copy(plan.deployment.id), self._clock.now()
        if not deployments.has_unstored_specs(deployment):
            return deployment
        if deployment.next_step:
            staging.stage(tx, deployment, plan.specs, plan.builds, now=now, rng=self._rng)
        else:
            steps.apply_pending(tx, deployment, plan.specs, now, self._rng, is_late=True)
        return tx.deployments.update(deployment)

    def _fail(self, deployment_id: str, cause: str, tx: WriteTx) -> Deployment:
        deployment = tx.deployments.copy(deployment_id)
        if not deployments.has_unstored_specs(deployment):
            return deployment
        deployment.cause = cause  # the runner ends it, or rolls it back
        return tx.deployments.update(deployment)

    async def GetDeployment(
        self, request: messages.GetDeploymentRequest, context: Context
    ) -> messages.GetDeploymentResponse:
        def is_known(deployment: Deployment) -> bool:
            is_same = deployment.meta.version.index == request.known_version
            return is_same and deployments.is_active(deployment)

        if (known := self._store.view().deployments.get(request.id)) and is_known(known):
            seconds = _progress_interval(self._store.view(), known)
            select = Select(Deployment, where=lambda event: event.object.id == request.id)
            with contextlib.suppress(WatchOverflowError):
                async with self._store.watch(select) as watcher:
                    await watcher.next_within(seconds, self._clock)
        tx = self._store.view()
        if (deployment := tx.deployments.get(request.id)) is None:
            raise NotFoundError("deployment", request.id)
        now = self._clock.now()
        shown: Iterable[Status] = ()
        if is_known(deployment):
            shown = islice(_unfinished(tx, deployment, now), _MAX_PROGRESS)
        elif deployment.action == Deployment.SERVICE_CHANGE and not deployments.is_active(
            deployment
        ):
            named = (member for member in deployment.members if member.is_named)
            shown = filter(None, (get_status(tx, deployment, member, now) for member in named))
        return messages.GetDeploymentResponse(deployment=deployment, progress=map(_describe, shown))

    async def ListDeployments(
        self, request: messages.ListDeploymentsRequest, context: Context
    ) -> messages.ListDeploymentsResponse:
        tx = self._store.view()
        lock = request.stack and deployments.stack_lock(request.stack)
        response = messages.ListDeploymentsResponse(deployments=locks.history_of(tx, lock))
        for deployment in response.deployments:
            del deployment.members[:], deployment.rollback_members[:]
        return response

    async def CancelDeployment(
        self, request: messages.CancelDeploymentRequest, context: Context
    ) -> messages.CancelDeploymentResponse:
        author = service_writes.get_origin(self._store.view(), context).author or "swarmd"

        def cancel(tx: WriteTx) -> Deployment:
            deployment = tx.deployments.copy(request.id)
            if not deployments.is_active(deployment):
                state = deployments.state_name(deployment)
                raise FailedPreconditionError(f"deployment {request.id} has already ended: {state}")
            outcomes.cancel(tx, deployment, author, self._clock.now(), self._rng)
            return tx.deployments.update(deployment)

        def fail_if_blocked(tx: WriteTx) -> Deployment:
            deployment, now = tx.deployments.copy(request.id), self._clock.now()
            failure = tracking.find_block(tx, deployment, now)
            if failure is None:
                return deployment
            outcomes.fail(tx, deployment, failure, now, self._rng)
            return tx.deployments.update(deployment)

        change = fail_if_blocked if request.only_if_blocked else cancel
        return messages.CancelDeploymentResponse(deployment=await self._store.update(change))


def _check_id(request: messages.StartDeploymentRequest) -> None:
    if not _ID.fullmatch(request.id):
        raise InvalidArgumentError("a deployment's ID must have 25 digits or lowercase letters")


def _progress_interval(tx: ReadTx, deployment: Deployment) -> float:
    """Return the time between two reports to a client. Each report evaluates every task."""
    members = filter(None, (tx.services.get(member.service_id) for member in deployment.members))
    replicas = sum(
        service.spec.replicated.replicas + service.spec.replicated_job.total_completions
        for service in members
    )
    return min(max(_MIN_WAIT_SECONDS, replicas * _WAIT_SECONDS_PER_REPLICA), _MAX_WAIT_SECONDS)


def _unfinished(tx: ReadTx, deployment: Deployment, now: float) -> Iterator[Status]:
    for member in sorted(deployments.current_members(deployment), key=lambda item: not item.change):
        if excuses.is_bystander(deployment, member):
            continue
        status = get_status(tx, deployment, member, now)
        if (
            status is not None
            and status.progress.verdict is not Verdict.FAILED
            and not status.progress.is_final
            and (member.change or status.progress.verdict is Verdict.WAITING)
        ):
            yield status


def _describe(status: Status) -> messages.GetDeploymentResponse.Progress:
    return messages.GetDeploymentResponse.Progress(
        service=status.service,
        is_converged=status.progress.verdict is Verdict.CONVERGED,
        converged=status.progress.converged,
        desired=status.progress.desired,
        updated=status.progress.updated,
        goal=status.progress.goal,
        states=status.progress.states,
        reasons=status.progress.reasons,
    )
