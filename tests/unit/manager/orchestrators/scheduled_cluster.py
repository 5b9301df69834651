"""The `Cluster` harness with the real scheduler, and nodes whose state the test sets."""

import asyncio
import math
from random import Random

from swarmd import api
from swarmd.api import nodes, tasks, times
from swarmd.api.protos.maintenance_pb2 import ReplaceTasksRequest
from swarmd.rules.settings import kinds
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.scheduler.cluster import node
from workers.manager.features.maintenance.server import MaintenanceApi
from workers.manager.orchestrators.orchestrator import Orchestrator
from workers.manager.scheduler.scheduler import Scheduler

Update = api.UpdateStatus.UpdateState


def service(name="web", *, replicas=1, image="host", labels=None, update=None, **task):
    """Build a service whose version is its working directory, "v1"."""
    spec = api.TaskSpec(container=builders.container(image, dir="v1"), **task)
    result = builders.service(name, replicas=replicas, labels=labels, task_spec=spec)
    if update is not None:
        result.spec.update.CopyFrom(update)
    return result


def job(name="migrate", *, total=1, concurrent=1, per_node=False, **fields):
    result = service(name, **fields)
    if per_node:
        result.spec.global_job.SetInParent()
    else:
        result.spec.replicated_job.max_concurrent = concurrent
        result.spec.replicated_job.total_completions = total
    result.job_status.job_iteration.index = 1
    return result


def config(order="STOP_FIRST", parallelism=1, delay=0, monitor=0, **fields):
    durations = {"delay": times.duration(delay), "monitor": times.duration(monitor)}
    return api.UpdateConfig(order=order, parallelism=parallelism, **durations, **fields)


def policy(condition="ANY", **fields):
    durations = {key: times.duration(fields[key]) for key in fields.keys() & {"delay", "window"}}
    return api.RestartPolicy(condition=condition, **fields | durations)


def version(name):
    """Return an edit that changes the version of a spec."""
    return lambda spec: setattr(spec.task.container, "dir", name)


def states(**by_key):
    """Return a behaviour with a fixed state for the tasks of a version, node or service."""

    def behaviour(task):
        keys = (task.spec.container.dir, task.node_id, task.service_annotations.name)
        return next((by_key[key] for key in keys if key in by_key), State.RUNNING)

    return behaviour


class ScheduledCluster(Cluster):
    """A cluster without heartbeats. The tasks of a node that is down keep their state.

    `behaviour` also applies to a task that must not start yet, which stays PREPARING if it says so.
    """

    async def start_leader(self):
        await self.stop()
        args = self.store, self.clock, Random(next(self._seeds))

        async def run():
            async with asyncio.TaskGroup() as group:
                group.create_task(Orchestrator(*args).run())
                group.create_task(Scheduler(*args).run())

        self._leader = asyncio.create_task(run())
        await self.settle()

    async def settle(self):
        await super().settle()
        assert not asyncio.get_running_loop()._ready, "a component is in a busy loop"

    def round_clock(self):
        """Move the wall clock to a whole second, so that a test can hit a deadline exactly."""
        self.clock.advance(seconds=math.ceil(self.clock.monotonic()) - self.clock.monotonic())

    async def add_nodes(self, *names, **fields):
        for name in names:
            added = node(name, engines=["supervisor", "docker"], **fields)
            kinds.describe(added.description)
            await self.create(added)
        await self.settle()

    async def set_node(self, name, *, state=None, availability=None, message=""):
        def edit(stored):
            stored.status.state = state or stored.status.state
            stored.status.message = message
            stored.spec.availability = availability or stored.spec.availability

        await self.change(self.node(name), edit)

    async def deploy(self, *services):
        """Create the services and return the last one."""
        await self.create(*services)
        await self.settle()
        return services[-1]

    async def behave(self, **by_key):
        self.behaviour = states(**by_key)
        await self.settle()

    async def crash(self, service):
        """Fail the service's first running task, and return it."""
        task = self.running(service)[0]
        await self.report(task, State.FAILED)
        return task

    async def replace(self, *replaced):
        """Request a restart of single tasks, as `swarmctl task restart` does."""
        request = ReplaceTasksRequest(task_ids=[task.id for task in replaced])
        rng = Random(f"request {next(self._seeds)}")
        await MaintenanceApi(self.store, self.clock, rng).ReplaceTasks(request, None)
        await self.settle()

    def node(self, name):
        return self.store.view().nodes.get(name)

    def versions(self, service):
        """Return the versions of the running tasks, in slot order."""
        return [task.spec.container.dir for task in self.running(service)]

    def locations(self, service):
        """Return the nodes of the tasks that run and should run, in slot order."""
        return [task.node_id for task in self.desired(service) if tasks.is_running(task)]

    def desired_ids(self, service):
        return [task.id for task in self.desired(service)]

    def update_state(self, service):
        return self.get(service).update_status.state

    async def _act_as_agent(self):
        changed = await super()._act_as_agent()
        self.clock.advance(seconds=1e-5 if changed else 0)  # tasks are ordered by creation time
        return changed

    def _next_state(self, task):
        state, host = task.status.state, self.node(task.node_id)
        if not tasks.is_assigned(task) or host is None or nodes.is_down(host):
            return state
        if task.desired_state == State.READY:
            target = self.behaviour(task)
            return max(state, target if target == State.REJECTED else min(target, State.READY))
        return max(state, super()._next_state(task))
