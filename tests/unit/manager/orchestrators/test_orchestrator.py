"""The orchestrators converge after any sequence of events and leader changes."""

import asyncio

from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import times
from swarmd.errors import UnavailableError
from swarmd.store import Select, Updated
from tests.support.objects import builders
from tests.unit.manager.orchestrators.cluster import Cluster, State

Action = api.UpdateConfig.FailureAction
Availability = api.NodeSpec.Availability
Order = api.UpdateConfig.UpdateOrder

EVENTS = st.one_of(
    st.tuples(st.just("scale"), st.integers(0, 5)),
    st.tuples(st.just("image"), st.sampled_from(["one", "two", "three"])),
    st.tuples(st.just("fail"), st.integers(0, 9)),
    st.tuples(st.just("remove"), st.integers(0, 9)),
    st.tuples(st.just("drain"), st.sampled_from("ab")),
    st.tuples(st.just("activate"), st.sampled_from("ab")),
    st.tuples(st.just("lead"), st.none()),
    st.tuples(st.just("stop"), st.none()),
    st.tuples(st.just("wait"), st.sampled_from([0.5, 3.0, 30.0])),
)


class Driver:
    """Applies named events to a service on two nodes."""

    def __init__(self, cluster, web):
        self.cluster = cluster
        self.web = web

    async def apply(self, event, value):
        await getattr(self, event)(value)

    async def scale(self, replicas):
        if self.web.spec.HasField("replicated"):
            await self.cluster.change(
                self.web, lambda updated: setattr(updated.spec.replicated, "replicas", replicas)
            )

    async def image(self, name):
        await self.cluster.update(
            self.web, lambda spec: setattr(spec.task.container, "image", name)
        )

    async def fail(self, index):
        running = self.cluster.running(self.web)
        if running:
            await self.cluster.report(running[index % len(running)], State.FAILED)

    async def remove(self, index):
        tasks = self.cluster.tasks(self.web)
        if tasks:
            await self.cluster.delete(tasks[index % len(tasks)])

    async def drain(self, name):
        await self._availability(name, Availability.DRAIN)

    async def activate(self, name):
        await self._availability(name, Availability.ACTIVE)

    async def lead(self, _):
        await self.cluster.start_leader()

    async def stop(self, _):
        await self.cluster.stop()

    async def wait(self, seconds):
        await self.cluster.advance(seconds)

    async def converge(self):
        for name in "ab":
            await self.activate(name)
        await self.cluster.start_leader()
        await self.cluster.advance(1500)

    async def _availability(self, name, value):
        node = self.cluster.store.view().nodes.get(name)
        await self.cluster.change(
            node, lambda updated: setattr(updated.spec, "availability", value)
        )


async def record_regressions(store, regressions):
    async with store.watch(Select(api.Task, {Updated})) as watcher:
        async for events in watcher:
            for event in events:
                if not isinstance(event, Updated):
                    continue
                new, old = event.object, event.old
                if new.status.state < old.status.state or new.desired_state < old.desired_state:
                    regressions.append((old, new))


async def run_events(web, events):
    """Apply events and return the cluster, service, running tasks and any state regressions."""
    regressions = []
    async with Cluster() as cluster:
        watcher = asyncio.create_task(record_regressions(cluster.store, regressions))
        await cluster.create(builders.node(id="a"), builders.node(id="b"), web)
        driver = Driver(cluster, web)
        await cluster.start_leader()
        for event, value in events:
            await driver.apply(event, value)
        await driver.converge()
        watcher.cancel()
        await asyncio.gather(watcher, return_exceptions=True)
        return cluster, cluster.get(web), cluster.running(web), regressions


def config(order, parallelism):
    return api.UpdateConfig(
        order=order,
        parallelism=parallelism,
        failure_action=Action.CONTINUE,
        monitor=times.duration(1),
        delay=times.duration(1),
    )


@settings(max_examples=40)
@given(
    events=st.lists(EVENTS, max_size=12),
    order=st.sampled_from([Order.STOP_FIRST, Order.START_FIRST]),
    parallelism=st.integers(0, 2),
)
def test_replicated_service_converges(events, order, parallelism):
    web = builders.service(replicas=3)
    web.spec.update.CopyFrom(config(order, parallelism))
    cluster, service, running, regressions = asyncio.run(run_events(web, events))
    assert service.spec.replicated.replicas == len(running)
    assert len(running) == len({task.slot for task in running})
    assert {service.spec.task.container.image} >= {t.spec.container.image for t in running}
    assert [] == regressions
    assert max(cluster.max_running.values(), default=0) <= (1 if order == Order.STOP_FIRST else 2)


@settings(max_examples=30)
@given(events=st.lists(EVENTS, max_size=12), parallelism=st.integers(0, 2))
def test_global_service_converges(events, parallelism):
    web = builders.service(replicas=None)
    web.spec.update.CopyFrom(config(Order.STOP_FIRST, parallelism))
    _, service, running, regressions = asyncio.run(run_events(web, events))
    assert ["a", "b"] == sorted(task.node_id for task in running)
    assert {service.spec.task.container.image} == {t.spec.container.image for t in running}
    assert [] == regressions


async def test_failed_commits_are_retried():
    async with Cluster() as cluster:
        await cluster.start_leader()
        real, broken = cluster.store.batch, True

        async def batch(changes):
            return [UnavailableError("no disk")] * len(changes) if broken else await real(changes)

        cluster.store.batch = batch
        await cluster.create(web := builders.service(replicas=3))
        await cluster.settle()
        assert [] == cluster.tasks(web)
        broken = False
        await cluster.advance(1)
        assert 3 == len(cluster.running(web))


async def test_ten_thousand_tasks_are_created():
    async with Cluster(agent=False) as cluster:
        await cluster.start_leader()
        await cluster.create(web := builders.service(replicas=10_000))
        await cluster.settle()
        assert 10_000 == len(cluster.tasks(web))
