"""The transaction that begins a deployment."""

import copy
from dataclasses import dataclass, field
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.deployments_pb2 import (
    AwaitChangesRequest,
    Deployment,
    StartDeploymentRequest,
    StartDeploymentResponse,
    StartOperationRequest,
    StartRemovalRequest,
)
from swarmd.rules import labels
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import commits, deployments
from swarmd.store import WriteTx
from workers.manager.common.placement import exclusive
from workers.manager.control import env_formats
from workers.manager.deployments import (
    changes,
    locks,
    operations,
    program_changes,
    removals,
    requests,
    rotation_checks,
    rotations,
    service_changes,
    staging,
    steps,
)
from workers.manager.deployments.deploys import Deploy
from workers.manager.deployments.rollbacks import Rollback

_MAX_SESSION_CHARS: Final = 64
Operation = StartOperationRequest | AwaitChangesRequest | StartRemovalRequest


@dataclass(slots=True)
class Plan:
    """A new deployment, and the specs that are not stored until it applies them."""

    tx: WriteTx
    request: StartDeploymentRequest
    now: float
    rng: Random
    operation: Operation | None = None
    deployment: Deployment = field(default_factory=Deployment)
    specs: dict[str, api.ServiceSpec] = field(default_factory=dict)
    differences: list[str] = field(default_factory=list)
    builds: dict[str, list[api.Task]] = field(default_factory=dict)

    def enqueue(self, origin: api.Service.Origin) -> Deployment:
        """Store the deployment as its stack's waiting one."""
        self._describe(origin)
        locks.delete_old(self.tx, self.deployment, self.now)
        return requests.enqueue(self.tx, self.deployment, self.request.revision, self.now, self.rng)

    def _describe(self, origin: api.Service.Origin) -> None:
        request = self.request
        self.deployment = Deployment(
            id=request.id,
            sequence=max((item.sequence for item in self.tx.deployments.find()), default=0) + 1,
            action=request.action,
            subject=request.subject,
            origin=api.Service.Origin(
                author=origin.author,
                client=request.id,
                deploys_stack=True,
                limited=origin.limited,
                grant_ids=origin.grant_ids,
                batch=origin.batch,
            ),
            since=times.timestamp(self.now),
            timeout_seconds=request.timeout_seconds,
            detached=request.detached,
            commit=commits.bounded(request.commit) if request.HasField("commit") else None,
            session=request.session[:_MAX_SESSION_CHARS],
        )

    def begin(self, origin: api.Service.Origin) -> None:
        """Store the deployment with its first changes. Raise Blocked if it has to wait."""
        self._describe(origin)
        tx, request, deployment = self.tx, self.request, self.deployment
        if tx.deployments.get(request.id):
            tx.deployments.delete(request.id)  # its place in the queue
        if request.action == Deployment.DEPLOY:
            self._deploy()
        else:
            self._plan()
            # A repeated removal first waits for the services that are still stopping.
            is_repeated = not all(member.pending for member in deployment.members)
            if not (request.action == Deployment.REMOVAL and is_repeated):
                steps.apply_pending(tx, deployment, self.specs, self.now, self.rng)
        tx.deployments.create(deployment)
        locks.delete_old(tx, deployment, self.now)

    def _deploy(self) -> None:
        tx, deployment = self.tx, self.deployment
        deploy = Deploy(tx, self.request, deployment, self.now)
        is_staged = deploy.plan()
        self.specs, self.builds = deploy.specs, deploy.builds
        if is_staged:
            self._check_changes()
            staging.stage(tx, deployment, self.specs, self.builds, now=self.now, rng=self.rng)
        else:
            steps.apply_pending(tx, deployment, self.specs, self.now, self.rng)
        if self.request.directory:
            deploy.record_source()

    def _plan(self) -> None:
        tx, request, deployment = self.tx, self.request, self.deployment
        if isinstance(self.operation, AwaitChangesRequest):
            service_changes.plan(tx, self.operation, deployment, self.now)
        elif isinstance(self.operation, StartRemovalRequest):
            self._plan_removal(self.operation)
        elif self.operation and request.action == Deployment.SERVICE_CHANGE:
            self._plan_program_change(self.operation)
        elif request.action in rotation_checks.KINDS:
            self.specs = rotations.plan(tx, deployment, request.data, self.now, self.rng)
        elif request.action in deployments.OPERATIONS:
            whole_stack = StartOperationRequest(action=request.action, stacks=[request.subject])
            self._plan_operation(self.operation or whole_stack)
        else:
            self.specs = Rollback(tx, deployment, self.now, self.rng).plan(request)

    def _check_changes(self) -> None:
        """Raise the error of a change that would be refused, before any is made."""
        trial, specs = copy.deepcopy(self.deployment), copy.deepcopy(self.specs)
        with self.tx.trial():
            while any(member.pending for member in trial.members):
                steps.apply_pending(self.tx, trial, specs, self.now, self.rng)

    def _plan_removal(self, request: StartRemovalRequest) -> None:
        tx, deployment = self.tx, self.deployment
        removals.plan(tx, request, deployment)
        removed = (tx.services.get(member.service_id) for member in deployment.members)
        for service in filter(None, removed):
            is_migration = exclusive.is_awaited(tx, service) or not services.is_job(service)
            if is_migration and changes.is_running_migration(tx, service):
                raise locks.Blocked(StartDeploymentResponse(migration=name_of(service)))
        for stack in request.stacks:
            requests.replace_waiting(tx, stack, deployment, self.now)

    def _plan_operation(self, operation: StartOperationRequest) -> None:
        if operation.action != Deployment.RESTART:
            stacks = operations.whole_stacks(self.tx, operation)
            locks.acquire(self.tx, self.deployment, map(deployments.stack_lock, stacks))
        operations.plan(self.tx, operation, self.deployment)
        if operation.started_by:
            operation.spec.annotations.labels[labels.STARTED_BY] = operation.started_by
            env_formats.select_for_new_secrets(self.tx, operation.spec)
        if operation.HasField("spec"):
            self.specs[operation.spec.annotations.name] = operation.spec

    def _plan_program_change(self, operation: StartOperationRequest) -> None:
        self.differences = program_changes.plan(self.tx, operation, self.deployment, self.now)
        if self.deployment.action == Deployment.SERVICE_CHANGE:
            self.specs[self.deployment.subject] = operation.spec
