"""python -m bench.soak --minutes N: does anything grow, get lost or go wrong with time?

A fleet, and whatever happens to a cluster, by chance and from a seed: services are created,
updated, scaled and removed, nodes vanish and others join, each tenth round kills the manager. After
each round all comes to rest: then each service has its tasks, and the manager's size is noted.

With --storm, clients meanwhile list everything in a loop, watch and never read, and all nodes lose
their connections at once. Nodes must not be taken for lost by that.
"""

import asyncio
import contextlib
import gc
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from random import Random
from typing import Any

import click
import psutil
from grpc import aio

from bench.daemon import Daemon, daemon
from bench.figures import Figure, show
from bench.fleet import Behaviour, Fleet
from bench.fleet.cluster import Cluster
from swarmd import api
from swarmd.api.enums import ANY_ACTION
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.watch_pb2_grpc import WatchStub
from swarmd.rpc.channel import dial_control
from swarmd.rpc.wakeups import batch_grpc_events

_SERVICES = 20
_MOST_REPLICAS = 40
_CHANGES_A_ROUND = 30
_ROUNDS_OF_A_MANAGER = 10
_LISTING, _DEAF = 8, 20  # clients
_PATIENCE_SECONDS = 180.0
_LOOK_SECONDS = 0.2
_RUNNING = api.TaskState.RUNNING


@dataclass
class World:
    """What there is, and what there should be: replicas by service id."""

    cluster: Cluster
    fleet: Fleet
    chance: Random
    wanted: dict[str, int] = field(default_factory=dict)
    made: int = 0

    async def change(self) -> None:
        """One thing that people or hosts do."""
        await self.chance.choice(
            (self.create, self.create, self.scale, self.scale, self.update, self.remove, self.move)
        )()

    async def create(self) -> None:
        if len(self.wanted) < _SERVICES:
            self.made += 1
            count = self.chance.randint(0, _MOST_REPLICAS)
            self.wanted[await self.cluster.create(f"soak-{self.made}", count)] = count

    async def scale(self) -> None:
        if service_id := self._any():
            count = self.wanted[service_id] = self.chance.randint(0, _MOST_REPLICAS)

            def scale(spec: api.ServiceSpec) -> None:
                spec.replicated.replicas = count

            await self.cluster.update(service_id, scale)

    async def update(self) -> None:
        if service_id := self._any():
            image = f"nginx:{self.chance.randint(1, 1000)}"

            def update(spec: api.ServiceSpec) -> None:
                spec.task.container.image = image
                spec.update.parallelism = 0

            await self.cluster.update(service_id, update)

    async def remove(self) -> None:
        if service_id := self._any():
            del self.wanted[service_id]
            await self.cluster.remove(service_id)

    async def move(self) -> None:
        """A node vanishes, and a new one comes."""
        await self.fleet.lose(1)
        await self.fleet.join(1, Behaviour(), share_root_ca=True)

    async def settle(self) -> None:
        """Each service has its tasks, each slot one, and nobody else has any; or TimeoutError.

        Those on a node that vanished run on, for all that the manager knows: nobody wants them.
        """
        wanted = {service_id: count for service_id, count in self.wanted.items() if count}
        filters = api.ListTasksRequest.Filters(desired_states=[_RUNNING])
        async with asyncio.timeout(_PATIENCE_SECONDS):
            while True:
                answer = await self.cluster.control.ListTasks(api.ListTasksRequest(filters=filters))
                running = [one for one in answer.tasks if one.status.state == _RUNNING]
                slots = {(one.service_id, one.slot) for one in running}
                assert len(slots) == len(running), "two tasks are wanted for one slot"
                if Counter(service_id for service_id, _ in slots) == wanted:
                    return
                await asyncio.sleep(_LOOK_SECONDS)

    def _any(self) -> str:
        return self.chance.choice(sorted(self.wanted)) if self.wanted else ""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--minutes", default=10.0, show_default=True, help="How long to go on.")
@click.option("--nodes", default=50, show_default=True, help="Simulated nodes.")
@click.option("--seed", default=1, show_default=True, help="Of all that happens by chance.")
@click.option("--storm", is_flag=True, help="With clients that ask too much.")
def main(as_json: bool, minutes: float, nodes: int, seed: int, storm: bool) -> None:
    """Let a cluster live for a while, and look at what grows."""
    show(_measure(minutes, nodes, Random(seed), storm), as_json=as_json)


def _measure(minutes: float, nodes: int, chance: Random, storm: bool) -> Iterator[Figure]:
    with daemon() as one, asyncio.Runner() as runner:
        one.start()
        batch_grpc_events(runner.get_loop())
        figures = _rounds(one, minutes, nodes, chance, storm)
        while figure := runner.run(anext(figures, None)):
            yield figure


async def _rounds(
    one: Daemon, minutes: float, nodes: int, chance: Random, storm: bool
) -> AsyncIterator[Figure]:
    until = time.monotonic() + 60 * minutes
    number = 0
    async with Cluster.connect(one) as cluster, Fleet(cluster.address, cluster.token) as fleet:
        await cluster.drain_all()
        await fleet.join(nodes, share_root_ca=True)
        world = World(cluster, fleet, chance)
        while time.monotonic() < until:
            number += 1
            async with _storm(one, fleet) if storm else contextlib.nullcontext():
                for _ in range(_CHANGES_A_ROUND):
                    await world.change()
                await world.settle()
            gc.collect()  # grpcio keeps a closed channel's socket while a traceback has its calls
            await cluster.wait_idle(nodes)
            for figure in _sizes(one, number):
                yield figure
            if number % _ROUNDS_OF_A_MANAGER == 0:
                await asyncio.to_thread(one.kill, "manager")
                cluster.manager = psutil.Process(one.child("manager")["pid"])
                await fleet.wait_registered()
        if storm:
            slowest = max(agent.slowest_heartbeat for agent in fleet.agents)
            yield Figure("slowest heartbeat", slowest, "s")


def _sizes(one: Daemon, number: int) -> Iterator[Figure]:
    manager = psutil.Process(one.child("manager")["pid"])
    store = one.state_dir.store
    size = sum(file.stat().st_size for file in store.parent.glob(f"{store.name}*"))
    yield Figure(f"round {number}: memory", manager.memory_info().rss / 2**20, "MiB")
    yield Figure("… open files", manager.num_fds(), "")
    yield Figure("… store", size / 2**20, "MiB")


@contextlib.asynccontextmanager
async def _storm(one: Daemon, fleet: Fleet) -> AsyncIterator[None]:
    """Clients that list everything in a loop, others that watch and do not read, and reconnects."""
    async with contextlib.AsyncExitStack() as stack:
        group = await stack.enter_async_context(asyncio.TaskGroup())
        greedy = []
        for _ in range(_LISTING):
            channel = await stack.enter_async_context(await dial_control(one.socket))
            greedy.append(group.create_task(_list_for_ever(channel)))
        for _ in range(_DEAF):
            channel = await stack.enter_async_context(await dial_control(one.socket))
            watch: Any = WatchStub(channel)
            entry = api.WatchRequest.WatchEntry(kind="task", action=ANY_ACTION)
            await watch.Watch(api.WatchRequest(entries=[entry])).read()  # the first, and no more
        for agent in fleet.agents:
            agent.drop()
        yield
        for each in greedy:
            each.cancel()


async def _list_for_ever(channel: Any) -> None:
    control: Any = ControlStub(channel)
    while True:
        with contextlib.suppress(aio.AioRpcError):  # it may be refused: that is for the manager
            await control.ListTasks(api.ListTasksRequest())


if __name__ == "__main__":
    main()
