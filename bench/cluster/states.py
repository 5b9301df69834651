"""Measure the computation of service states: python -m bench.cluster.states."""

import asyncio
import time
from collections.abc import AsyncIterator
from functools import partial

import click

from bench.harness.figures import Figure, show
from swarmd import api
from swarmd.api.protos.states_pb2 import ListStatesRequest
from swarmd.common.clock import SystemClock
from swarmd.store import MemoryBackend, Store, WriteTx
from workers.manager.orchestrators import new_task
from workers.manager.reports.states import StatesApi


@click.command()
@click.option("--tasks", default=10_000, show_default=True, help="Replicas of all services.")
def main(tasks: int) -> None:
    """Time the call behind `service ls`, for one large service and for many small ones."""

    async def measure() -> list[Figure]:
        return [figure for size in (tasks, 10) async for figure in _measure(tasks // size, size)]

    show(asyncio.run(measure()), as_json=False)


def _add_task(service: api.Service, slot: int, tx: WriteTx) -> None:
    if slot == 1:
        tx.services.create(service)
    template = new_task.template(service, None, 0)
    template.status.state = api.TaskState.RUNNING
    tx.tasks.create(new_task.from_template(template, f"{service.id}-{slot}", slot=slot))


async def _measure(count: int, replicas: int) -> AsyncIterator[Figure]:
    async with Store(MemoryBackend(), SystemClock()) as store:
        for number in range(count):
            service = api.Service(id=f"s{number}")
            service.spec.annotations.name, service.spec.replicated.replicas = service.id, replicas
            await store.batch([partial(_add_task, service, slot + 1) for slot in range(replicas)])
        server = StatesApi(store, SystemClock())
        for name in (f"States of {count} x {replicas} replicas", "… again, without a change"):
            start = time.process_time()
            await server.ListStates(ListStatesRequest(), None)
            yield Figure(name, 1000 * (time.process_time() - start), "ms")


if __name__ == "__main__":
    main()
