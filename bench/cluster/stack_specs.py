"""CPU time of storing a stack's specs: python -m bench.cluster.stack_specs [SERVICES...].

The Deployments service runs on an in-memory store, without orchestrators or tasks. For comparison,
the same number of services outside any stack are changed one by one.
"""

import asyncio
import time
from collections.abc import Awaitable
from functools import partial
from random import Random

import click

from bench.harness.figures import Figure, show
from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.revisions_pb2 import RevisionNote
from swarmd.common import ids
from swarmd.common.clock import SystemClock
from swarmd.rules import labels
from swarmd.store import Store, WriteTx, by
from swarmd.store.memory import MemoryBackend
from workers.manager.control import service_writes
from workers.manager.deployments.server import DeploymentsApi

_RELEASES = {1: "created", 2: "changed"}


@click.command()
@click.argument("sizes", metavar="[SERVICES]...", type=int, nargs=-1)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(sizes: tuple[int, ...], as_json: bool) -> None:
    """Measure the creation and the change of every service of a stack."""
    runs = (asyncio.run(_measure(size)) for size in sizes or (100, 1_000, 3_000))
    show([figure for run in runs for figure in run], as_json=as_json)


async def _measure(size: int) -> list[Figure]:
    clock, rng, figures = SystemClock(), Random(0), []
    async with Store(MemoryBackend(), clock) as store, Store(MemoryBackend(), clock) as plain:
        server = DeploymentsApi(store, clock, rng)
        for release, verb in _RELEASES.items():
            specs = _specs(size, release, {labels.STACK: "bench"})
            request = StartDeploymentRequest(
                id=ids.new_id(rng), subject="bench", specs=specs, after=release - 1
            )
            figures.append(await _time(f"{size} {verb}", server.StartDeployment(request, None)))
            await store.update(partial(_finish, request.id))
            separately = _write_each(plain, _specs(size, release, {}), rng)
            figures.append(await _time(f"{size} {verb}, without a stack", separately))
    return figures


async def _time(name: str, work: Awaitable[object]) -> Figure:
    start = time.process_time()
    await work
    return Figure(name, time.process_time() - start, "s")


def _specs(size: int, release: int, service_labels: dict[str, str]) -> list[api.ServiceSpec]:
    container = api.ContainerSpec(image="host", args=["sleep", "1000"], env=[f"RELEASE={release}"])
    return [
        api.ServiceSpec(
            annotations=api.Annotations(name=f"bench_app{number}", labels=service_labels),
            task=api.TaskSpec(container=container),
            replicated=api.ReplicatedService(replicas=1),
        )
        for number in range(size)
    ]


async def _write_each(store: Store, specs: list[api.ServiceSpec], rng: Random) -> None:
    def write(spec: api.ServiceSpec, tx: WriteTx) -> None:
        note = RevisionNote(cause=RevisionNote.UPDATE)
        if found := tx.services.find(by.name(spec.annotations.name)):
            service_writes.set_spec(tx, found[0], spec, note)
        else:
            service_writes.recreate(tx, spec, note, rng)

    for spec in specs:
        await store.update(partial(write, spec))


def _finish(deployment_id: str, tx: WriteTx) -> None:
    deployment = tx.deployments.copy(deployment_id)
    if deployment.cause:
        raise click.ClickException(deployment.cause)
    deployment.state = Deployment.SUCCEEDED
    tx.deployments.update(deployment)


if __name__ == "__main__":
    main()
