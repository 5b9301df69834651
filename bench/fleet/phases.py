"""What is done to a cluster: nodes join, tasks come, an update, lost nodes, a killed manager."""

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Callable

from bench.daemon import Daemon
from bench.figures import Figure
from bench.fleet.behaviour import Behaviour
from bench.fleet.cluster import Cluster
from bench.fleet.fleet import Fleet
from swarmd import api

UPDATED = 1_000
PARALLELISM = 50
_LOST_OF_A_HUNDRED = 10
_LOOK_SECONDS = 0.1
_PATIENCE_SECONDS = 300.0
_COMPLETED = api.UpdateStatus.UpdateState.COMPLETED


async def join(
    cluster: Cluster, fleet: Fleet, nodes: int, how: Behaviour | None = None
) -> AsyncIterator[Figure]:
    """So many at once; each is given the root CA."""
    begin, spent = time.monotonic(), cluster.cpu_seconds
    await fleet.join(nodes, how, share_root_ca=True)
    yield Figure(f"{nodes:,} nodes join at once", time.monotonic() - begin, "s")
    yield Figure("… of the manager's CPU", cluster.cpu_seconds - spent, "s")
    await cluster.wait_idle(nodes)


async def tasks(cluster: Cluster, fleet: Fleet, count: int) -> AsyncIterator[Figure]:
    """So many of one service, from its creation until all run and the manager is quiet."""
    nodes = len(fleet.agents)
    begin, spent, others = time.monotonic(), cluster.cpu_seconds, cluster.others_cpu_seconds
    service_id = await cluster.create("many", count)
    created = time.monotonic()
    await cluster.wait_running(service_id, count)
    running = time.monotonic()
    quiet = max(await cluster.wait_idle(nodes), running)
    yield Figure(f"{count:,} tasks on {nodes:,} nodes: CreateService", created - begin, "s")
    yield Figure("… create to all RUNNING", running - begin, "s")
    yield Figure("… then to quiet", quiet - running, "s")
    yield Figure("… of the manager's CPU", cluster.cpu_seconds - spent, "s")
    for name, seconds in cluster.others_cpu_seconds.items():
        yield Figure(f"… of the CPU: {name}", seconds - others[name], "s")
    yield Figure("… memory of the manager", cluster.memory_mebibytes, "MiB")
    slowest = max(agent.slowest_heartbeat for agent in fleet.agents)
    yield Figure("… slowest heartbeat", slowest, "s")


async def idle(cluster: Cluster, seconds: float) -> AsyncIterator[Figure]:
    """What the heartbeats alone take."""
    begin, spent = time.monotonic(), cluster.cpu_seconds
    await asyncio.sleep(seconds)
    share = 100 * (cluster.cpu_seconds - spent) / (time.monotonic() - begin)
    yield Figure("… idle", share, "% of a core")


async def creates(cluster: Cluster, count: int = 500) -> AsyncIterator[Figure]:
    """Services one after another, by a client that stays; of no tasks, so that the call counts."""
    spent = []
    for number in range(count):
        begin = time.monotonic()
        await cluster.create(f"one-{number}", 0)
        spent.append(1000 * (time.monotonic() - begin))
    yield Figure("CreateService one after another, p50", statistics.median(spent), "ms")


async def update(cluster: Cluster) -> AsyncIterator[Figure]:
    """A thousand tasks to another image, fifty at a time, with SwarmKit's own monitor period."""
    service_id = await cluster.create("rolling", UPDATED)
    await cluster.wait_running(service_id, UPDATED)
    begin, spent = time.monotonic(), cluster.cpu_seconds
    await cluster.update(service_id, _another_image)
    async with asyncio.timeout(_PATIENCE_SECONDS):
        while (await cluster.service(service_id)).update_status.state != _COMPLETED:  # noqa: ASYNC110 - the manager says it
            await asyncio.sleep(_LOOK_SECONDS)
    name = f"rolling update of {UPDATED:,}, parallelism {PARALLELISM}"
    yield Figure(name, time.monotonic() - begin, "s")
    yield Figure("… of the manager's CPU", cluster.cpu_seconds - spent, "s")
    await cluster.remove(service_id)
    await cluster.wait_idle(len(await cluster.nodes()))


async def lose(cluster: Cluster, fleet: Fleet, tasks: int) -> AsyncIterator[Figure]:
    """A tenth of the nodes vanishes without a word; all tasks run again on the others."""
    nodes = len(fleet.agents)
    await _wait(lambda: fleet.running == tasks)  # those of the phase before have ended
    begin, spent = time.monotonic(), cluster.cpu_seconds
    lost = await fleet.lose(nodes * _LOST_OF_A_HUNDRED // 100)
    await _wait(lambda: fleet.running == tasks)
    name = f"{len(lost)} of {nodes} nodes lost, until all {tasks:,} tasks run"
    yield Figure(name, time.monotonic() - begin, "s")
    yield Figure("… of the manager's CPU", cluster.cpu_seconds - spent, "s")


async def restart(one: Daemon, fleet: Fleet) -> AsyncIterator[Figure]:
    """The manager is killed with all that it holds; every node comes back to the next one."""
    before = {agent.id: agent.sessions for agent in fleet.agents}
    begin = time.monotonic()
    ready = await asyncio.to_thread(one.kill, "manager")
    await _wait(lambda: all(agent.sessions > before.get(agent.id, 0) for agent in fleet.agents))
    yield Figure("killed manager to ready", ready, "s")
    yield Figure("… to all sessions back", time.monotonic() - begin, "s")


def _another_image(spec: api.ServiceSpec) -> None:
    spec.task.container.image = "nginx:latest"
    spec.update.parallelism = PARALLELISM


async def _wait(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(_PATIENCE_SECONDS):
        while not condition():  # noqa: ASYNC110 - of a thousand agents
            await asyncio.sleep(_LOOK_SECONDS)
