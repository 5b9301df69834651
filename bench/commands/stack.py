"""Time `stack deploy` against `service ls`.

Usage: python -m bench.commands.stack [--services N] [--docker]

Each service has one replica of `sleep`. Docker's node is drained, because its command does not wait
for tasks. --docker requires root and the programs that the full test suite uses.
"""

import asyncio
import contextlib
import json
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click
import psutil

from bench.fleet.cluster import Cluster
from bench.harness.daemon import daemon
from bench.harness.figures import Figure, show
from swarmd import api

_PROBE_SECONDS: Final = 0.05
_SETTLE_SECONDS: Final = 6.0  # longer than the default monitor period
Sample = dict[str, float]
"""Seconds, by the name of the measurement."""


@dataclass(frozen=True, slots=True)
class Subject:
    """A manager and its command line client."""

    client: Sequence[str]
    manager: psutil.Process
    image: str
    deploy_flags: Sequence[str] = ()
    probe: Callable[[], Awaitable[object]] | None = None
    """A cheap API call, whose latency shows how long the manager's event loop is blocked."""

    async def run(self, *arguments: str) -> Sample:
        stalls: Sample = {}
        prober = asyncio.create_task(self._probe_forever(stalls))
        start, client, manager = time.monotonic(), _children_cpu(), self._manager_cpu()
        command = [*self.client, *arguments]
        await asyncio.to_thread(subprocess.run, command, stdout=subprocess.DEVNULL, check=True)
        prober.cancel()
        return {
            "time": time.monotonic() - start,
            "client CPU": _children_cpu() - client,
            "manager CPU": self._manager_cpu() - manager,
            **stalls,
        }

    async def _probe_forever(self, stalls: Sample) -> None:
        while self.probe is not None:
            start, cpu = time.monotonic(), self._manager_cpu()
            await self.probe()
            for name, seconds in (
                ("longest API call", time.monotonic() - start),
                ("most manager CPU during one call", self._manager_cpu() - cpu),
            ):
                stalls[name] = max(stalls.get(name, 0.0), seconds)
            await asyncio.sleep(_PROBE_SECONDS)

    def _manager_cpu(self) -> float:
        return float(sum(self.manager.cpu_times()[:2]))


def _children_cpu() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@click.command()
@click.option("--services", default=100, show_default=True, help="Size of the stack.")
@click.option("--runs", default=9, show_default=True, help="Runs to take the median of.")
@click.option("--docker", is_flag=True, help="Measure Docker Swarm instead.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(services: int, runs: int, docker: bool, as_json: bool) -> None:
    """Measure a first, an unchanged and a fully changed deployment of a stack."""

    async def measure(path: Path) -> list[Figure]:
        async with _docker() if docker else _swarmd() as subject:
            return [figure async for figure in _measure(subject, path, services, runs)]

    with tempfile.TemporaryDirectory() as directory:
        show(asyncio.run(measure(Path(directory, "compose.yml"))), as_json=as_json)


@contextlib.asynccontextmanager
async def _swarmd() -> AsyncIterator[Subject]:
    with daemon() as node:
        node.start()
        async with Cluster.connect(node) as cluster:
            yield Subject(
                (str(Path(sys.executable).with_name("swarmctl")), f"--socket={node.socket}"),
                cluster.manager,
                "host",
                probe=lambda: cluster.control.ListNodes(api.ListNodesRequest()),
            )


@contextlib.asynccontextmanager
async def _docker() -> AsyncIterator[Subject]:
    # Imported lazily, so that measuring only swarmd does not require Docker Engine.
    from tests.interop.docker_hosts import docker_host  # noqa: PLC0415
    from tests.support.network.networks import lan  # noqa: PLC0415

    with lan() as net, docker_host(net) as node:
        node.docker(
            "swarm", "init", f"--advertise-addr={node.host.address}", "--availability=drain"
        )
        manager = psutil.Process(int((node.root / "dockerd.pid").read_text()))
        client = ("docker", f"--host={node.address}")
        yield Subject(client, manager, "busybox", ("--resolve-image=never",))


async def _measure(subject: Subject, path: Path, services: int, runs: int) -> AsyncIterator[Figure]:
    deploy = ("stack", "deploy", *subject.deploy_flags, "-c", str(path), "bench")
    _write_stack(path, subject.image, services, release=1)
    samples = {"first deployment": [await subject.run(*deploy)], "service ls": [], "unchanged": []}
    await asyncio.sleep(_SETTLE_SECONDS)
    for _ in range(runs):  # alternate, so that other load affects both commands alike
        samples["service ls"].append(await subject.run("service", "ls"))
        samples["unchanged"].append(await subject.run(*deploy))
    _write_stack(path, subject.image, services, release=2)
    samples["every service changed"] = [await subject.run(*deploy)]
    medians = {}
    for command, results in samples.items():
        for name in results[0]:
            medians[command, name] = statistics.median(result[name] for result in results)
            yield Figure(f"{command}, {name}", medians[command, name], "s")
    for name in ("time", "client CPU"):
        ratio = medians["unchanged", name] / medians["service ls", name]
        yield Figure(f"unchanged / service ls, {name}", ratio, "times")


def _write_stack(path: Path, image: str, services: int, release: int) -> None:
    lines = ['version: "3.8"', "services:"]
    for number in range(services):
        lines += [
            f"  app{number}:",
            f"    image: {image}",
            f"    command: {json.dumps(['/bin/sleep', '100000'])}",
            f"    environment: {{RELEASE: '{release}'}}",
            "    networks: [host]" if image != "host" else "",
        ]
    if image != "host":  # an overlay network's default subnet is too small for 1,000 services
        lines += ["networks: {host: {external: true}}"]
    path.write_text("\n".join(lines))


if __name__ == "__main__":
    main()
