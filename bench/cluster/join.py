"""Node joins and the remote API: python -m bench.cluster.join [--json] [--nodes N].

Measures the join of one real node and of many simulated ones, the time to deliver a secret to a
task, and the remote API server compared with plain grpcio.
"""

import asyncio
import os
import statistics
import time
from collections.abc import Iterator
from pathlib import Path

import click

from bench.cluster import port
from bench.fleet import Fleet
from bench.fleet.cluster import Cluster
from bench.harness.daemon import Daemon, daemon, wait
from bench.harness.figures import Figure, show
from swarmd import api

_SECRET_BYTES = 1024


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--nodes", default=100, show_default=True, help="Simulated nodes that join at once.")
@click.option("--runs", default=5, show_default=True, help="Runs to take the median of.")
def main(as_json: bool, nodes: int, runs: int) -> None:
    """Benchmark node joins, secret delivery and the remote API."""
    show(measure(nodes, runs), as_json=as_json)


def measure(nodes: int, runs: int) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with daemon() as manager:
        manager.start()
        joins = [_join_one(manager) for _ in range(runs)]
        yield Figure("join of one node, from command to READY", statistics.median(joins), "s")
        secrets = [_time_secret(manager, number) for number in range(runs)]
        yield Figure("secret, from its creation to a file", statistics.median(secrets), "s")
    # grpcio reports finished calls to their event loop late, so the loop must stay open.
    with asyncio.Runner() as runner:
        for share_root_ca in (False, True):
            with daemon() as manager:
                manager.start()
                yield from runner.run(_join_many(manager, nodes, share_root_ca=share_root_ca))
        yield from port.measure()


def _join_one(manager: Daemon) -> float:
    address, token = asyncio.run(_join_details(manager))
    with daemon(SWARMD_JOIN_ADDR=address, SWARMD_JOIN_TOKEN=token) as node:
        elapsed = node.start()
        asyncio.run(_check_ready(manager, node.report()["node_id"]))
        return elapsed


async def _join_details(manager: Daemon) -> tuple[str, str]:
    async with Cluster.connect(manager) as cluster:
        return cluster.address, cluster.token


async def _check_ready(manager: Daemon, node_id: str) -> None:
    """Check that the manager also considers the node ready."""
    async with Cluster.connect(manager) as cluster:
        (node,) = [node for node in await cluster.nodes() if node.id == node_id]
        assert node.status.state == api.NodeStatus.State.READY, node.status


async def _join_many(manager: Daemon, nodes: int, *, share_root_ca: bool) -> list[Figure]:
    """Time concurrent joins. A node needs two connections with `share_root_ca`, else four."""
    async with Cluster.connect(manager) as cluster, Fleet(cluster.address, cluster.token) as fleet:
        start, cpu_seconds = time.monotonic(), cluster.cpu_seconds
        await fleet.join(nodes, share_root_ca=share_root_ca)
        seconds, cpu_seconds = time.monotonic() - start, cluster.cpu_seconds - cpu_seconds
    mode = "root CA preloaded" if share_root_ca else "root CA fetched by each node"
    name = f"{nodes:,} nodes join at once, {mode}"
    return [Figure(name, seconds, "s"), Figure("… manager CPU time", cpu_seconds, "s")]


def _time_secret(manager: Daemon, number: int) -> float:
    """Create a secret and a service, and return the seconds until the task has the file."""
    name = f"secret-{os.getpid()}-{number}"
    start = time.monotonic()
    service_id = asyncio.run(_deploy_secret(manager, name))
    wait(lambda: _find_secret_file(name))
    elapsed = time.monotonic() - start
    asyncio.run(_remove(manager, service_id))
    return elapsed


async def _deploy_secret(manager: Daemon, name: str) -> str:
    async with Cluster.connect(manager) as cluster:
        spec = api.SecretSpec(annotations=api.Annotations(name=name), data=b"s" * _SECRET_BYTES)
        created = await cluster.control.CreateSecret(api.CreateSecretRequest(spec=spec))
        service = api.ServiceSpec(annotations=api.Annotations(name=name))
        service.replicated.replicas = 1
        service.task.container.image = "host"
        service.task.container.command.extend(["/bin/sleep", "100000"])
        service.task.container.secrets.add(
            secret_id=created.secret.id, secret_name=name, file=api.FileTarget(name=name)
        )
        reply = await cluster.control.CreateService(api.CreateServiceRequest(spec=service))
        return str(reply.service.id)


async def _remove(manager: Daemon, service_id: str) -> None:
    async with Cluster.connect(manager) as cluster:
        request = api.RemoveServiceRequest(service_id=service_id)
        await cluster.control.RemoveService(request)


def _find_secret_file(name: str) -> Path | None:
    """Search the runtime directories of all local nodes for a fully written secret."""
    directories = [Path("/run"), Path(f"/run/user/{os.getuid()}"), Path("/dev/shm")]
    candidates = (
        path for directory in directories for path in directory.glob(f"swarmd-*/*/{name}")
    )
    return next((path for path in candidates if path.stat().st_size == _SECRET_BYTES), None)


if __name__ == "__main__":
    main()
