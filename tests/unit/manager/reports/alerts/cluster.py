"""The alert components on a store, with a fake clock."""

import asyncio
import json
from functools import partial
from random import Random

from swarmd import api
from swarmd.api import times
from swarmd.rules import labels
from swarmd.store import Store, WriteTx
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add, edit
from workers.manager.common import cluster_settings
from workers.manager.reports.alerts import targets
from workers.manager.reports.alerts.server import AlertsApi

State = api.TaskState


def replace(task_id: str, successor: api.Task, tx: WriteTx) -> api.Task:
    """Restart a task in one transaction, as the orchestrator does."""
    task = tx.tasks.copy(task_id)
    task.desired_state = State.SHUTDOWN
    tx.tasks.update(task)
    return tx.tasks.create(successor)


class Cluster:
    """A store with a leader whose webhook is replaced by a list."""

    def __init__(self, store: Store, clock: FakeClock) -> None:
        self.store, self.clock = store, clock
        self.sent: list[dict] = []
        self.error: targets.DeliveryError | None = None
        self.attempts = 0
        self.requests: list[tuple[float, targets.Message]] = []
        self._rng = Random(1)
        self._leader: asyncio.Task[None] | None = None

    async def post(self, _: str, message: targets.Message) -> None:
        self.attempts += 1
        if self.error:
            raise self.error
        self.requests.append((self.clock.now(), message))
        if "Content-Type" not in message.headers:
            self.sent.append(json.loads(message.body))

    @property
    def events(self) -> list[str]:
        return [alert["event"] for alert in self.sent]

    async def configure(self, **values: str) -> None:
        await self.store.update(partial(cluster_settings.write, values=values))

    async def elect(self) -> None:
        await self.depose()
        self._leader = asyncio.create_task(AlertsApi(self.store, self.clock, self._rng).run())
        await self.run_for(1)

    async def depose(self) -> None:
        if self._leader:
            assert not self._leader.done(), self._leader.exception()
            self._leader.cancel()
            await asyncio.wait([self._leader])
            self._leader = None

    async def run_for(self, seconds: float, steps: int = 5) -> None:
        for _ in range(steps):
            self.clock.advance(seconds=seconds / steps)
            for _ in range(100):
                await asyncio.sleep(0)

    async def set_state(self, node: api.Node, state: api.NodeStatus.State.ValueType) -> None:
        await edit(self.store, node, lambda node: setattr(node.status, "state", state))
        await self.run_for(1)

    async def report(self, task: api.Task, state: api.TaskState.ValueType) -> None:
        def change(task: api.Task) -> None:
            task.status.CopyFrom(api.TaskStatus(state=state, err="exit status 3\0"))
            task.status.timestamp.CopyFrom(times.timestamp(self.clock.now()))

        await edit(self.store, task, change)

    async def crash(self, service: api.Service, count: int, uptime: float) -> None:
        """Let a replica fail `count` times, and leave its last task running."""
        task = builders.task(service)
        await add(self.store, task)
        for _ in range(count):
            await self.report(task, State.RUNNING)
            await self.run_for(uptime)
            await self.report(task, State.FAILED)
            task = await self.store.update(partial(replace, task.id, builders.task(service)))
        await self.report(task, State.RUNNING)
        await self.run_for(uptime)


async def new_service(cluster: Cluster, **arguments) -> api.Service:
    service = builders.service("web", **arguments)
    await add(cluster.store, service)
    return service


async def new_job(cluster: Cluster, name: str = "backup") -> api.Service:
    job = builders.service(name, labels={labels.CRON: "@hourly"})
    job.spec.replicated_job.total_completions = job.spec.replicated_job.max_concurrent = 1
    await add(cluster.store, job)
    return job


async def new_node(cluster: Cluster) -> api.Node:
    node = builders.node()
    await add(cluster.store, node)
    return node
