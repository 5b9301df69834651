"""A client that operates a stack with a migration, and another that changes its services."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.deployments_pb2 import (
    CancelDeploymentRequest,
    Deployment,
    RejectDeploymentRequest,
    StartDeploymentRequest,
)
from swarmd.common import ids
from swarmd.errors import SwarmError
from swarmd.rules import labels
from swarmd.rules.lifecycle import dependencies
from swarmd.rules.releases import deployments, payload_versions
from swarmd.store import ReadTx, Store
from workers.manager.deployments.server import DeploymentsApi
from workers.simulation import deployment_checks, job_operator
from workers.simulation.deployment_checks import STACK
from workers.simulation.engine import BAD_RELEASE, SLOW_JOB
from workers.simulation.leader import SimulatedManager
from workers.simulation.user import User

_SECRET: Final = "key"  # noqa: S105  its name
_ACTIONS: Final = (
    *(Deployment.DEPLOY,) * 7,
    *(Deployment.ROLLBACK,) * 2,
    Deployment.STOP,
    Deployment.START,
    Deployment.UPDATE_SECRET,
)
_JOB_NAMES: Final = ("report", "report", "report", "digest")
_TIMEOUTS: Final = (0, 0, 0, 2, 5, 15, 40)
_PATIENCE_SECONDS: Final = (1, 5, 30, 30, 30)
_Update = api.UpdateConfig


class Deployer:
    """A client of the current leader's Deployments service. Errors are traced and not retried."""

    def __init__(
        self, manager: SimulatedManager, user: User, rng: Random, trace: Callable[[str], None]
    ) -> None:
        self._manager = manager
        self._user = user
        self._rng = rng
        self._trace = trace
        self._failure_rate = rng.choice((0.15, 0.4))
        self._has_job = self._flip(0.3)
        self._specs: dict[str, api.ServiceSpec] = {}

    async def act(self) -> None:
        """Perform one random action, and wait for a while if a deployment is active."""
        if (store := self._manager.store) is not None:
            try:
                await self._send(store)
            except SwarmError as error:
                self._trace(f"deployer: request failed: {error}")
        for _ in range(self._rng.choice(_PATIENCE_SECONDS)):
            await asyncio.sleep(self._rng.uniform(0, 2))
            if (store := self._manager.store) is not None and not _active(store.view()):
                return

    async def _send(self, store: Store) -> None:
        rng, tx = self._rng, store.view()
        server = DeploymentsApi(store, self._manager.clock, rng)
        members, active = list(deployment_checks.stack_services(tx).values()), _active(tx)
        if active and self._flip(0.4):
            cancel = CancelDeploymentRequest(id=active[0].id, only_if_blocked=self._flip(0.3))
            await server.CancelDeployment(cancel, None)
        elif members and self._flip(0.4 if active else 0.1):
            await self._interfere(rng.choice(members))
        elif not _secrets(tx):
            await self._user.create_secret(_SECRET)
        else:
            action = rng.choice(_ACTIONS) if members else Deployment.DEPLOY
            if members and not active and self._flip(0.25):  # as in `deploy || rollback`
                action = Deployment.ROLLBACK
                await server.RejectDeployment(RejectDeploymentRequest(name=STACK), None)
                for history in store.view().stack_histories.find():
                    checker = self._manager.deployment_checker.outcomes
                    checker.reject(history.revisions[-1].number)
            request = self._new_request(tx, action)
            self._manager.deployment_checker.requests[request.id] = request
            response = await server.StartDeployment(request, None)
            result = response.WhichOneof("result")
            self._trace(f"deployer: {' '.join(str(request).split())}: got {result}")

    async def _interfere(self, service: api.Service) -> None:
        """Change a service as a Docker client does, without the lock."""
        if self._flip(0.15):
            await self._user.remove(service)
        elif self._flip(0.5):
            await self._user.edit(service.id, self._user.amend)
        else:
            await self._user.edit(service.id, lambda spec: spec.task.container.args.append("-v"))

    def _new_request(
        self, tx: ReadTx, action: Deployment.Action.ValueType
    ) -> StartDeploymentRequest:
        rng = self._rng
        request = StartDeploymentRequest(
            id=ids.new_id(rng), action=action, subject=STACK, timeout_seconds=rng.choice(_TIMEOUTS)
        )
        request.detached = self._flip(0.5)
        if action == Deployment.DEPLOY:
            request.specs.extend(self._next_release(tx))
            request.prune, request.rollback_on_failure = self._flip(0.7), self._flip(0.6)
            locked = (item for item in tx.deployments.find() if deployments.stacks(item))
            request.after = max((item.sequence for item in locked), default=0)
        elif action == Deployment.UPDATE_SECRET:
            request.subject, request.data = _SECRET, _SECRET.encode()
        elif action == Deployment.ROLLBACK and self._flip(0.25):
            request.revision = rng.randint(1, 4)
        return request

    def _next_release(self, tx: ReadTx) -> list[api.ServiceSpec]:
        """Change most services, and sometimes leave one out."""
        names = ("migrate", "web", "worker")[: self._rng.choice((2, 3, 3))]
        if self._has_job:  # Its schedule, dependency and name vary between releases.
            names += (self._rng.choice(_JOB_NAMES),)
        secret = max(_secrets(tx), key=payload_versions.version_number)
        for name in names:
            if name not in self._specs or self._flip(0.6):
                self._specs[name] = self._new_spec(name)
            for reference in self._specs[name].task.container.secrets:
                reference.secret_id, reference.secret_name = secret.id, secret.spec.annotations.name
        return [*(self._specs[name] for name in names), _unrelated_spec()]

    def _new_spec(self, name: str) -> api.ServiceSpec:
        rng, spec = self._rng, api.ServiceSpec()
        if name in _JOB_NAMES:
            spec = job_operator.new_job(rng, f"{STACK}_{name}", [f"{STACK}_web"])
            spec.annotations.labels[labels.STACK] = STACK
            if dependencies.awaited([api.Service(spec=spec)]):  # That would make web a migration.
                spec.annotations.labels[labels.DEPENDS_ON] = f"{STACK}_web=started"
            return spec
        spec.annotations.name, spec.annotations.labels[labels.STACK] = f"{STACK}_{name}", STACK
        container = spec.task.container
        container.image, container.command[:] = "host", [name, str(rng.randrange(1000))]
        if self._flip(self._failure_rate):
            container.env.append(BAD_RELEASE)
        if self._flip(0.05):
            spec.task.placement.constraints.append("node.labels.nobody==has")
        if self._flip(0.7):
            container.secrets.add().file.name = _SECRET
        spec.task.restart.delay.CopyFrom(times.duration(rng.choice((0.5, 2))))
        spec.task.restart.condition = api.RestartPolicy.ANY
        if name == "migrate":
            spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
            spec.task.restart.condition = api.RestartPolicy.ON_FAILURE
            spec.task.restart.max_attempts = rng.choice((0, 1, 1))
            if self._flip(0.3):
                container.env.append(SLOW_JOB)
            if self._flip(0.4):
                spec.annotations.labels["swarmd.skip-on-rollback"] = "true"
            return spec
        spec.annotations.labels[labels.DEPENDS_ON] = f"{STACK}_migrate=completed"
        if name == "worker" and self._flip(0.9):  # a change of the mode is refused
            getattr(spec, "global").SetInParent()
        else:
            spec.replicated.replicas = rng.randint(1, 3)
        spec.update.parallelism = rng.choice((0, 1))
        spec.update.monitor.CopyFrom(times.duration(rng.choice((2, 4))))
        spec.update.order = rng.choice((_Update.STOP_FIRST, _Update.START_FIRST))
        spec.update.failure_action = rng.choice((_Update.PAUSE, _Update.ROLLBACK, _Update.CONTINUE))
        return spec

    def _flip(self, probability: float) -> bool:
        return self._rng.random() < probability


def _unrelated_spec() -> api.ServiceSpec:
    """Return a pinned service that no release changes or needs."""
    spec = api.ServiceSpec(replicated=api.ReplicatedService(replicas=1))
    spec.annotations.name = f"{STACK}_archive"
    spec.annotations.labels.update({labels.STACK: STACK, "swarmd.pin": "true"})
    spec.task.container.image, spec.task.container.command[:] = "host", ["archive"]
    spec.update.monitor.CopyFrom(times.duration(1))
    return spec


def _active(tx: ReadTx) -> list[Deployment]:
    return list(filter(deployments.is_active, tx.deployments.find()))


def _secrets(tx: ReadTx) -> list[api.Secret]:
    return [item for item in tx.secrets.find() if payload_versions.base_name(item) == _SECRET]
