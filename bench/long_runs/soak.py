"""Soak test for resource leaks and lost tasks: python -m bench.long_runs.soak --minutes N.

Each round applies seeded random changes: it creates, updates, scales and removes services and
replaces nodes. It then waits for every service to converge and records the manager's resource
usage. Every tenth round kills the manager.

With --storm, clients also list tasks in a tight loop and open watches that they never read, and all
nodes reconnect at the same time. This must not cause any node to be marked down.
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

from bench.fleet import Behaviour, Fleet
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon, daemon
from bench.harness.figures import Figure, show
from swarmd import api
from swarmd.api.enums import ANY_ACTION
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.api.protos.watch_pb2_grpc import WatchStub
from swarmd.rpc.channel import dial_control
from swarmd.rpc.wakeups import batch_grpc_events

_MAX_SERVICES = 20
_MAX_REPLICAS = 40
_CHANGES_PER_ROUND = 30
_ROUNDS_PER_RESTART = 10
_LIST_CLIENTS, _STALLED_WATCHERS = 8, 20
_TIMEOUT = 180.0
_POLL_INTERVAL = 0.2
_RUNNING = api.TaskState.RUNNING


@dataclass
class Workload:
    """A random workload, with the expected replica count for each service ID."""

    cluster: Cluster
    fleet: Fleet
    rng: Random
    replicas: dict[str, int] = field(default_factory=dict)
    created: int = 0

    async def change(self) -> None:
        """Apply one random change."""
        await self.rng.choice(
            (
                self.create,
                self.create,
                self.scale,
                self.scale,
                self.update,
                self.remove,
                self.replace_node,
            )
        )()

    async def create(self) -> None:
        if len(self.replicas) < _MAX_SERVICES:
            self.created += 1
            count = self.rng.randint(0, _MAX_REPLICAS)
            self.replicas[await self.cluster.create(f"soak-{self.created}", count)] = count

    async def scale(self) -> None:
        if service_id := self._pick_service():
            count = self.replicas[service_id] = self.rng.randint(0, _MAX_REPLICAS)

            def scale(spec: api.ServiceSpec) -> None:
                spec.replicated.replicas = count

            await self.cluster.update(service_id, scale)

    async def update(self) -> None:
        if service_id := self._pick_service():
            image = f"nginx:{self.rng.randint(1, 1000)}"

            def update(spec: api.ServiceSpec) -> None:
                spec.task.container.image = image
                spec.update.parallelism = 0

            await self.cluster.update(service_id, update)

    async def remove(self) -> None:
        if service_id := self._pick_service():
            del self.replicas[service_id]
            await self.cluster.remove(service_id)

    async def replace_node(self) -> None:
        """Disconnect a node and add a new one."""
        await self.fleet.lose(1)
        await self.fleet.join(1, Behaviour(), share_root_ca=True)

    async def wait_converged(self) -> None:
        """Wait until each service has exactly one running task per slot. Raises TimeoutError.

        Tasks on lost nodes keep their RUNNING status, so they are filtered out by desired state.
        """
        expected = {service_id: count for service_id, count in self.replicas.items() if count}
        filters = api.ListTasksRequest.Filters(desired_states=[_RUNNING])
        async with asyncio.timeout(_TIMEOUT):
            while True:
                response = await self.cluster.control.ListTasks(
                    api.ListTasksRequest(filters=filters)
                )
                running = [task for task in response.tasks if task.status.state == _RUNNING]
                slots = {(task.service_id, task.slot) for task in running}
                assert len(slots) == len(running), "two tasks are running in the same slot"
                if Counter(service_id for service_id, _ in slots) == expected:
                    return
                await asyncio.sleep(_POLL_INTERVAL)

    def _pick_service(self) -> str:
        return self.rng.choice(sorted(self.replicas)) if self.replicas else ""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--minutes", default=10.0, show_default=True, help="Duration of the test.")
@click.option("--nodes", default=50, show_default=True, help="Simulated nodes.")
@click.option("--seed", default=1, show_default=True, help="Random seed.")
@click.option("--storm", is_flag=True, help="Add clients that overload the manager.")
def main(as_json: bool, minutes: float, nodes: int, seed: int, storm: bool) -> None:
    """Run a random workload and report the manager's resource usage over time."""
    show(_measure(minutes, nodes, Random(seed), storm), as_json=as_json)


def _measure(minutes: float, nodes: int, rng: Random, storm: bool) -> Iterator[Figure]:
    with daemon() as node, asyncio.Runner() as runner:
        node.start()
        batch_grpc_events(runner.get_loop())
        figures = _rounds(node, minutes, nodes, rng, storm)
        while figure := runner.run(anext(figures, None)):
            yield figure


async def _rounds(
    node: Daemon, minutes: float, nodes: int, rng: Random, storm: bool
) -> AsyncIterator[Figure]:
    deadline = time.monotonic() + 60 * minutes
    number = 0
    async with Cluster.connect(node) as cluster, Fleet(cluster.address, cluster.token) as fleet:
        await cluster.drain_all()
        await fleet.join(nodes, share_root_ca=True)
        workload = Workload(cluster, fleet, rng)
        while time.monotonic() < deadline:
            number += 1
            async with _storm(node, fleet) if storm else contextlib.nullcontext():
                for _ in range(_CHANGES_PER_ROUND):
                    await workload.change()
                await workload.wait_converged()
            gc.collect()  # grpcio keeps a socket open while a traceback refers to its calls
            await cluster.wait_idle(nodes)
            for figure in _resource_usage(node, number):
                yield figure
            if number % _ROUNDS_PER_RESTART == 0:
                await asyncio.to_thread(node.kill, "manager")
                cluster.manager = psutil.Process(node.child("manager")["pid"])
                await fleet.wait_registered()
        if storm:
            slowest = max(agent.slowest_heartbeat for agent in fleet.agents)
            yield Figure("slowest heartbeat", slowest, "s")


def _resource_usage(node: Daemon, number: int) -> Iterator[Figure]:
    manager = psutil.Process(node.child("manager")["pid"])
    store = node.state_dir.store
    size = sum(file.stat().st_size for file in store.parent.glob(f"{store.name}*"))
    yield Figure(f"round {number}: memory", manager.memory_info().rss / 2**20, "MiB")
    yield Figure("… open files", manager.num_fds(), "")
    yield Figure("… store", size / 2**20, "MiB")


@contextlib.asynccontextmanager
async def _storm(node: Daemon, fleet: Fleet) -> AsyncIterator[None]:
    """Run polling clients and stalled watchers, and force every node to reconnect."""
    async with contextlib.AsyncExitStack() as stack:
        group = await stack.enter_async_context(asyncio.TaskGroup())
        pollers = []
        for _ in range(_LIST_CLIENTS):
            channel = await stack.enter_async_context(await dial_control(node.socket))
            pollers.append(group.create_task(_list_forever(channel)))
        for _ in range(_STALLED_WATCHERS):
            channel = await stack.enter_async_context(await dial_control(node.socket))
            watch: Any = WatchStub(channel)
            entry = api.WatchRequest.WatchEntry(kind="task", action=ANY_ACTION)
            await watch.Watch(api.WatchRequest(entries=[entry])).read()  # never read again
        for agent in fleet.agents:
            agent.drop()
        yield
        for poller in pollers:
            poller.cancel()


async def _list_forever(channel: Any) -> None:
    control: Any = ControlStub(channel)
    while True:
        with contextlib.suppress(aio.AioRpcError):  # the manager may shed load
            await control.ListTasks(api.ListTasksRequest())


if __name__ == "__main__":
    main()
