"""The Deployments API and its runner on top of the real orchestrators."""

import asyncio
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos import deployments_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import StackRevision
from swarmd.common import ids
from swarmd.errors import FailedPreconditionError
from swarmd.rules import labels
from swarmd.rules.releases import deployments
from tests.unit.manager.common.history.releases import Releases, client, spec, version_of
from tests.unit.manager.control_plane import Condition, State
from workers.manager.deployments.runner import DeploymentRunner
from workers.manager.deployments.server import DeploymentsApi

AFTER_MIGRATION = {labels.DEPENDS_ON: "migrate=completed"}


def member(name, version, options=None, **fields):
    result = spec(name, version, stack="shop", **fields)
    result.annotations.labels.update(options or {})
    return result


def migration(version):
    result = member("migrate", version)
    result.replicated_job.total_completions = result.replicated_job.max_concurrent = 1
    result.task.restart.condition = Condition.NONE
    return result


def report(version):
    result = migration(version)
    result.annotations.name = "report"
    result.annotations.labels.update({labels.CRON: "@every 60s", **AFTER_MIGRATION})
    return result


def release(version, replicas=2):
    return migration(version), member("web", version, AFTER_MIGRATION, replicas=replicas)


def with_secret(spec, secret):
    spec.task.container.secrets.add(
        secret_id=secret.id,
        secret_name=secret.spec.annotations.name,
        file={"name": "key", "uid": "0", "gid": "0"},
    )
    return spec


class Stacks(Releases):
    """`broken` and `slow` hold the (service, version) pairs that fail, and that keep running."""

    def __init__(self):
        super().__init__()
        self.deployments = DeploymentsApi(self.store, self.clock, Random(3))
        self.broken, self.slow, self.started = set(), set(), set()
        self.behaviour = self._behave
        self._runner, self._ids = None, Random(4)

    def ignore_stop(self, name):
        self.ignores_stop.update(task.id for task in self.running(self.service(name)))

    def _behave(self, task):
        key = task.service_annotations.name, version_of(task.spec)
        self.started.add(key)
        if key in self.broken:
            return State.FAILED
        is_done = (
            task.desired_state == State.COMPLETE or key[0] == "migrate"
        ) and key not in self.slow
        return State.COMPLETE if is_done else State.RUNNING

    async def start_leader(self):
        await super().start_leader()
        runner = DeploymentRunner(self.store, self.clock, Random(5), self.control.remove_object)
        self._runner = asyncio.create_task(runner.run())

    async def stop(self):
        if self._runner is not None:
            self._runner.cancel()
            await asyncio.gather(self._runner, return_exceptions=True)
        await super().stop()

    def request(self, action=Deployment.DEPLOY, subject="shop", **fields):
        earlier = (item for item in self.store.view().deployments.find() if item.subject == subject)
        fields.setdefault("after", max((item.sequence for item in earlier), default=0))
        return messages.StartDeploymentRequest(
            id=ids.new_id(self._ids), action=action, subject=subject, **fields
        )

    async def send_request(self, request, author="alice"):
        response = await self.deployments.StartDeployment(request, client(author))
        await self.settle()
        return response

    async def begin(self, *specs, **fields):
        response = await self.send_request(self.request(specs=specs, **fields))
        assert response.HasField("deployment"), response
        return response.deployment

    async def finish(self, deployment, seconds=120):
        for _ in range(0, seconds, 5):
            if deployments.is_active(self.get(deployment)):
                await self.wait(5)
        assert [] == list(self.store.faults.current())
        return self.get(deployment)

    async def run(self, *specs, **fields):
        return await self.finish(await self.begin(*specs, **fields))

    async def queue(self, *specs, author="alice", **fields):
        """Return a request that waits for its turn."""
        request = self.request(specs=specs, queued=True, **fields)
        await self.deployments.QueueDeployment(request, client(author))
        await self.settle()
        return request

    async def assert_nothing_to_undo(self, advice="--to"):
        with pytest.raises(FailedPreconditionError, match=f"nothing to undo.*{advice}"):
            await self.begin(action=Deployment.ROLLBACK)

    async def begin_wait(self, kind, name="web", service=None, **fields):
        """Start the operation with which a `service` command follows its change."""
        service = service or self.service(name)
        request = messages.AwaitChangesRequest(id=ids.new_id(self._ids), **fields)
        request.changes.add(service=service, kind=kind, time=service.meta.updated_at)
        return (await self.deployments.AwaitChanges(request, client())).deployment

    async def begin_update(self, new, kind=Deployment.UPDATE, **fields):
        request = self._request(self.service(new.annotations.name), new)
        service = (await self.control.UpdateService(request, client())).service
        await self.settle()
        return await self.begin_wait(kind, service=service, **fields)

    async def begin_operation(self, action, **targets):
        key = ids.new_id(Random(self.store.version))
        request = messages.StartOperationRequest(id=key, action=action, **targets)
        return (await self.deployments.StartOperation(request, client())).deployment

    async def begin_removal(self, **fields):
        request = messages.StartRemovalRequest(id=ids.new_id(self._ids), stacks=["shop"], **fields)
        response = await self.deployments.StartRemoval(request, client())
        await self.settle()
        return response.deployment

    async def cancel(self, deployment, **fields):
        request = messages.CancelDeploymentRequest(id=deployment.id, **fields)
        await self.deployments.CancelDeployment(request, client("bob"))
        await self.settle()

    async def outcomes(self):
        return {
            revision.number: StackRevision.Outcome.Name(revision.outcome).lower()
            for revision in await self.stack_history()
        }

    async def add_secret(self, name):
        request = api.CreateSecretRequest(spec={"annotations": {"name": name}, "data": b"one"})
        return (await self.control.CreateSecret(request, client())).secret
