"""The real orchestrators, scheduler, dispatcher and reaper, with scripted agents."""

import asyncio
from random import Random

from swarmd import api
from swarmd.api import tasks, times
from swarmd.rules.lifecycle import shutdown
from swarmd.store import by
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import Agent, wait_running
from tests.unit.manager.orchestrators.cluster import Cluster, State
from tests.unit.manager.scheduler.cluster import node
from workers.manager.dispatcher.server import Dispatcher
from workers.manager.orchestrators.orchestrator import Orchestrator
from workers.manager.orchestrators.reaper import Reaper
from workers.manager.scheduler.scheduler import Scheduler

Condition = api.RestartPolicy.RestartCondition


def service(name="db", *, labels=None, replicas=1, **task):
    spec = api.TaskSpec(container=builders.container(dir="/srv/v1"), **task)
    return builders.service(name, labels=labels, replicas=replicas, task_spec=spec)


def job(name="migrate", mode="replicated_job"):
    svc = service(name, restart={"condition": Condition.NONE})
    getattr(svc.spec, mode).SetInParent()
    if mode == "replicated_job":
        svc.spec.replicated_job.total_completions = svc.spec.replicated_job.max_concurrent = 1
    return svc


def next_release(spec):
    spec.task.container.dir = "/srv/v2"


class ControlPlane(Cluster):
    """`missing` holds the (node, directory) pairs for which an agent rejects tasks."""

    def __init__(self):
        super().__init__()
        self.agents = {}
        self.missing = set()

    async def start_leader(self):
        """Start a new leader; agents have to `connect` again."""
        await self.stop()
        self.agents.clear()
        args = self.store, self.clock, Random(next(self._seeds))
        self.dispatcher = Dispatcher(*args)

        async def run():
            async with asyncio.TaskGroup() as group:
                for component in (self.dispatcher, *self.components(*args)):
                    group.create_task(component.run())

        self._leader = asyncio.create_task(run())
        await wait_running(self.dispatcher)
        await self.settle()

    def components(self, *args):
        return [Orchestrator(*args), Scheduler(*args), Reaper(*args)]

    async def connect(self, *names):
        for name in names:
            if self.node(name) is None:
                joined = node(name, engines=["supervisor", "docker"])
                await self.create(joined)
            agent = Agent(self.dispatcher, name)
            await agent.register()
            self.agents[name] = agent
        await self.settle()

    async def deploy(self, svc):
        await self.create(svc)
        await self.settle()
        return svc

    async def disconnect(self, name):
        """Stop the node's heartbeats until it is down."""
        del self.agents[name]
        await self.wait(20)

    async def wait(self, seconds):
        for _ in range(0, seconds, 5):
            for agent in self.agents.values():
                await agent.heartbeat()
            await self.advance(5)

    async def announce(self, agent, phase):
        agent.context.metadata = (shutdown.to_metadata(phase),)
        await agent.heartbeat()

    async def shut_down(self, name):
        """Shut the node down, stopping the newest tasks first."""
        agent = self.agents.pop(name)
        await self.announce(agent, shutdown.Phase.STOPPING)
        for task in reversed(self.store.view().tasks.find(by.node(name))):
            if tasks.is_running(task):
                status = api.TaskStatus()
                tasks.mark_stopped_by_shutdown(status, task.id)
                await self.send(agent, task, status)
                await self.settle()
        await self.announce(agent, shutdown.Phase.STOPPED)
        await self.settle()

    async def send(self, agent, task, status):
        status.timestamp.CopyFrom(times.timestamp(self.clock.now()))
        request = api.UpdateTaskStatusRequest(session_id=agent.session_id)
        request.updates.add(task_id=task.id, status=status)
        await self.dispatcher.UpdateTaskStatus(request, agent.context)

    async def crash(self, svc):
        await self.report(self.running(svc)[0], State.FAILED)

    def node(self, name):
        return self.store.view().nodes.get(name)

    def nodes_of(self, svc):
        """Return the nodes of the service's running tasks, in slot order."""
        return [task.node_id for task in self.desired(svc) if tasks.is_running(task)]

    async def _act_as_agent(self):
        self._count_running()
        self.clock.advance(seconds=1e-5)  # tasks are ordered by creation time
        reported = False
        for task in filter(tasks.is_assigned, self.store.view().tasks.find()):
            status = api.TaskStatus(state=self._next_state(task))
            directory = task.spec.container.dir
            if task.status.state == State.ASSIGNED and (task.node_id, directory) in self.missing:
                status = api.TaskStatus(state=State.REJECTED, err=f"dir: {directory} is missing")
            changed = status.state > task.status.state or task.status.err
            if changed and task.node_id in self.agents:
                await self.send(self.agents[task.node_id], task, status)
                reported = True
        return reported
