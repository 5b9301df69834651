"""Single-node benchmarks: start-up, shutdown, crash recovery and API latency."""

import asyncio
import statistics
import time
from collections.abc import Iterator
from typing import Any

from bench.harness.daemon import POLL_INTERVAL, TIMEOUT, Daemon, daemon
from bench.harness.figures import Figure
from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc.channel import dial_control

CREATES = 1_000
TASKS = 1_000
RECOVERY_TASKS = 50


def measure(runs: int) -> Iterator[Figure]:
    """Yield each result as it is measured. Quick measurements are the median of `runs` runs."""
    starts, stops = zip(*(_start_and_stop() for _ in range(runs)), strict=True)
    yield Figure("start to ready, fresh state", statistics.median(starts), "s")
    yield Figure("graceful stop of an idle node", statistics.median(stops), "s")
    with daemon() as node:
        node.start()
        yield from asyncio.run(_measure_creates(node))
        node.stop()
        yield Figure("start to ready, 1,000 services in the store", node.start(), "s")
    with daemon() as node:
        node.start()
        asyncio.run(_run_tasks(node, RECOVERY_TASKS))
        for process in ("manager", "agent"):
            durations = [node.kill(process) for _ in range(runs)]
            name = f"killed {process} to ready, {RECOVERY_TASKS} tasks"
            yield Figure(name, statistics.median(durations), "s")
    with daemon() as node:
        node.start()
        elapsed = asyncio.run(_run_tasks(node, TASKS))
        yield Figure(f"{TASKS:,} tasks of sleep, create to all RUNNING", elapsed, "s")


def _start_and_stop() -> tuple[float, float]:
    with daemon() as node:
        return node.start(), node.stop()


def _spec(name: str, replicas: int) -> api.ServiceSpec:
    spec = api.ServiceSpec(annotations=api.Annotations(name=name))
    spec.replicated.replicas = replicas
    spec.task.container.image = "host"
    spec.task.container.command.extend(["/bin/sleep", "100000"])
    return spec


async def _measure_creates(node: Daemon) -> list[Figure]:
    """Time sequential CreateService calls. The services have no replicas, to isolate the call."""
    latencies = []
    async with await dial_control(node.socket) as channel:
        control: Any = ControlStub(channel)
        for number in range(CREATES):
            request = api.CreateServiceRequest(spec=_spec(f"s{number}", 0))
            start = time.monotonic()
            await control.CreateService(request)
            latencies.append(1000 * (time.monotonic() - start))
    percentiles = statistics.quantiles(latencies, n=100)
    return [
        Figure("sequential CreateService", 1000 * CREATES / sum(latencies), "1/s"),
        Figure("… p50", percentiles[49], "ms"),
        Figure("… p99", percentiles[98], "ms"),
    ]


async def _run_tasks(node: Daemon, count: int) -> float:
    """Create a service, and return the seconds until all of its tasks are running."""
    async with await dial_control(node.socket) as channel:
        control: Any = ControlStub(channel)
        start = time.monotonic()
        reply = await control.CreateService(api.CreateServiceRequest(spec=_spec("many", count)))
        request = api.ListServiceStatusesRequest(services=[reply.service.id])
        while True:
            # Poll only the counts: listing the tasks would dominate the manager's load.
            (status,) = (await control.ListServiceStatuses(request)).statuses
            elapsed = time.monotonic() - start
            if status.running_tasks == count:
                return elapsed
            if elapsed > TIMEOUT:
                raise TimeoutError(f"only {status.running_tasks} of {count} tasks are running")
            await asyncio.sleep(POLL_INTERVAL * 10)
