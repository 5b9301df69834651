"""Benchmark phases: joins, deployment, a rolling update, node loss and a manager restart."""

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Callable

from bench.fleet.behaviour import Behaviour
from bench.fleet.cluster import Cluster
from bench.fleet.fleet import Fleet
from bench.harness.daemon import Daemon
from bench.harness.figures import Figure
from swarmd import api

UPDATE_REPLICAS = 1_000
PARALLELISM = 50
_LOST_PERCENT = 10
_POLL_INTERVAL = 0.1
_TIMEOUT = 300.0
_COMPLETED = api.UpdateStatus.UpdateState.COMPLETED


async def join(
    cluster: Cluster, fleet: Fleet, nodes: int, behaviour: Behaviour | None = None
) -> AsyncIterator[Figure]:
    """Measure how long it takes for nodes to join concurrently."""
    start, cpu_before = time.monotonic(), cluster.cpu_seconds
    await fleet.join(nodes, behaviour, share_root_ca=True)
    yield Figure(f"{nodes:,} nodes join at once", time.monotonic() - start, "s")
    yield Figure("… manager CPU time", cluster.cpu_seconds - cpu_before, "s")
    await cluster.wait_idle(nodes)


async def tasks(cluster: Cluster, fleet: Fleet, count: int) -> AsyncIterator[Figure]:
    """Create a service, and measure the time until all tasks run and the manager is idle."""
    nodes = len(fleet.agents)
    start, cpu_before, others = time.monotonic(), cluster.cpu_seconds, cluster.others_cpu_seconds
    service_id = await cluster.create("many", count)
    created = time.monotonic()
    await cluster.wait_running(service_id, count)
    running = time.monotonic()
    idle_since = max(await cluster.wait_idle(nodes), running)
    yield Figure(f"{count:,} tasks on {nodes:,} nodes: CreateService", created - start, "s")
    yield Figure("… create to all RUNNING", running - start, "s")
    yield Figure("… then until idle", idle_since - running, "s")
    yield Figure("… manager CPU time", cluster.cpu_seconds - cpu_before, "s")
    for name, seconds in cluster.others_cpu_seconds.items():
        yield Figure(f"… CPU time: {name}", seconds - others[name], "s")
    yield Figure("… manager memory", cluster.memory_mebibytes, "MiB")
    slowest = max(agent.slowest_heartbeat for agent in fleet.agents)
    yield Figure("… slowest heartbeat", slowest, "s")


async def idle(cluster: Cluster, seconds: float) -> AsyncIterator[Figure]:
    """Measure the manager's CPU usage while it only handles heartbeats."""
    start, cpu_before = time.monotonic(), cluster.cpu_seconds
    await asyncio.sleep(seconds)
    share = 100 * (cluster.cpu_seconds - cpu_before) / (time.monotonic() - start)
    yield Figure("… idle", share, "% of a core")


async def creates(cluster: Cluster, count: int = 500) -> AsyncIterator[Figure]:
    """Measure the latency of sequential CreateService calls for services with no replicas."""
    latencies = []
    for number in range(count):
        start = time.monotonic()
        await cluster.create(f"one-{number}", 0)
        latencies.append(1000 * (time.monotonic() - start))
    yield Figure("sequential CreateService, p50", statistics.median(latencies), "ms")


async def update(cluster: Cluster) -> AsyncIterator[Figure]:
    """Measure a rolling update with SwarmKit's default monitor period."""
    service_id = await cluster.create("rolling", UPDATE_REPLICAS)
    await cluster.wait_running(service_id, UPDATE_REPLICAS)
    start, cpu_before = time.monotonic(), cluster.cpu_seconds
    await cluster.update(service_id, _change_image)
    async with asyncio.timeout(_TIMEOUT):
        while (await cluster.service(service_id)).update_status.state != _COMPLETED:  # noqa: ASYNC110  polls remote state
            await asyncio.sleep(_POLL_INTERVAL)
    name = f"rolling update of {UPDATE_REPLICAS:,}, parallelism {PARALLELISM}"
    yield Figure(name, time.monotonic() - start, "s")
    yield Figure("… manager CPU time", cluster.cpu_seconds - cpu_before, "s")
    await cluster.remove(service_id)
    await cluster.wait_idle(len(await cluster.nodes()))


async def lose(cluster: Cluster, fleet: Fleet, tasks: int) -> AsyncIterator[Figure]:
    """Disconnect a tenth of the nodes, and measure the time until all tasks run again."""
    nodes = len(fleet.agents)
    await _wait(lambda: fleet.running == tasks)  # let the previous phase's tasks stop
    start, cpu_before = time.monotonic(), cluster.cpu_seconds
    lost = await fleet.lose(nodes * _LOST_PERCENT // 100)
    await _wait(lambda: fleet.running == tasks)
    name = f"{len(lost)} of {nodes} nodes lost, until all {tasks:,} tasks run"
    yield Figure(name, time.monotonic() - start, "s")
    yield Figure("… manager CPU time", cluster.cpu_seconds - cpu_before, "s")


async def restart(node: Daemon, fleet: Fleet) -> AsyncIterator[Figure]:
    """Kill the manager, and measure the time until every node has a new session."""
    before = {agent.id: agent.sessions for agent in fleet.agents}
    start = time.monotonic()
    ready = await asyncio.to_thread(node.kill, "manager")
    await _wait(lambda: all(agent.sessions > before.get(agent.id, 0) for agent in fleet.agents))
    yield Figure("killed manager to ready", ready, "s")
    yield Figure("… until all nodes reconnect", time.monotonic() - start, "s")


def _change_image(spec: api.ServiceSpec) -> None:
    spec.task.container.image = "nginx:latest"
    spec.update.parallelism = PARALLELISM


async def _wait(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(_TIMEOUT):
        while not condition():  # noqa: ASYNC110  no single event covers all agents
            await asyncio.sleep(_POLL_INTERVAL)
