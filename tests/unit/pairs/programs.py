"""A simulated cluster whose services are pinned to one host, as converted programs are."""

import asyncio
from collections import Counter
from functools import partial
from random import Random

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.common import ids
from swarmd.rules import labels
from swarmd.rules.releases import deployments
from tests.unit.pairs.cluster import Cluster
from workers.manager.deployments.server import DeploymentsApi
from workers.simulation.engine import Behaviour

ONCE = Behaviour(runs_for=0.0)
SLOW = Behaviour(runs_for=50.0)
FAILS = Behaviour(runs_for=0.1, exits_with=1)
REJECTED = Behaviour(rejected=True)
MODES = ("replicated", "global", "replicated_job", "global_job")


def simulate(script):
    violation = Programs(None, script).run().violation
    assert violation is None, violation


class Programs(Cluster):
    """`behaviours` has the programs that exit, and `starts` counts processes, by service name."""

    async def _run_script(self, faults, checker):
        self.faults, self.model, self.manager = faults, checker.cluster, faults.manager
        self.behaviours, self.starts, self.started_at = {}, Counter(), {}
        self.host, self._ids = next(iter(faults.hosts.values())), Random(1)
        faults.workload.choose_behaviour = lambda task: self.behaviours.get(
            task.service_annotations.name, Behaviour()
        )
        self.manager.start()
        for host in faults.hosts.values():
            host.start()
            host.engine.on_start = partial(self._count, host.engine.on_start)
        await asyncio.sleep(3)
        await self._script(self)

    def _count(self, check, task):
        check(task)
        self.starts[task.service_annotations.name] += 1
        self.started_at[task.service_annotations.name] = asyncio.get_running_loop().time()

    def spec(self, name, behaviour=None, *, mode="replicated", after="", boot=True, attempts=0):
        self.behaviours[name] = behaviour or Behaviour()
        spec = api.ServiceSpec(annotations={"name": name, "labels": {labels.STACK: "app"}})
        spec.task.container.image, spec.task.container.command[:] = "host", [name]
        spec.task.placement.constraints.append(f"node.hostname == {self.host.name}")
        policy = spec.task.restart
        policy.condition = policy.ON_FAILURE if attempts else policy.NONE
        policy.max_attempts = attempts
        getattr(spec, mode).SetInParent()
        if mode == "replicated":
            spec.replicated.replicas = 1
        elif mode == "replicated_job":
            spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
        if after:
            spec.annotations.labels[labels.DEPENDS_ON] = after
        if boot:
            spec.annotations.labels["swarmd.run-at-boot"] = "true"
        return spec

    async def add(self, *arguments, **settings):
        await self.create(self.spec(*arguments, **settings))
        await asyncio.sleep(2)

    async def new_starts(self, seconds=30):
        """Let virtual time pass, and return the starts since the last call."""
        await asyncio.sleep(seconds)
        starts, self.starts = self.starts, Counter()
        return starts

    async def boot(self, *, is_clean=False, has_manager=True, seconds=2):
        if is_clean:
            await self.host.shut_down()
        self.host.lose_power()
        if not has_manager:
            self.manager.crash()
        await asyncio.sleep(seconds)
        self.starts.clear()
        self.host.start()

    async def stack(self, action, *specs):
        """Run a deployment to its end, and return it."""
        store = self.manager.store
        after = max((item.sequence for item in store.view().deployments.find()), default=0)
        request = StartDeploymentRequest(
            id=ids.new_id(self._ids), action=action, subject="app", specs=specs, after=after
        )
        await DeploymentsApi(store, self.manager.clock, self._ids).StartDeployment(request, None)
        await self.until(
            lambda: not deployments.is_active(store.view().deployments.get(request.id))
        )
        return store.view().deployments.get(request.id)

    async def deploy(self, *specs):
        """Deploy successfully, and return the warnings."""
        deployment = await self.stack(Deployment.DEPLOY, *specs)
        assert deployment.state == Deployment.SUCCEEDED, deployment.cause
        return list(deployment.warnings)
