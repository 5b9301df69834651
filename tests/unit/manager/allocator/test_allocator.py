"""The allocator moves tasks to PENDING or records why they stay NEW."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

from swarmd import api
from swarmd.api import networks
from swarmd.store import MemoryBackend, Store, by
from tests.fakes.clock import FakeClock
from tests.fakes.full_disk import FullDisk
from tests.support.objects import builders, store_helpers
from workers.manager.allocator.allocator import Allocator
from workers.manager.membership.startup.bootstrap import ingress_network

State = api.TaskState


@asynccontextmanager
async def run_allocator(*objects) -> AsyncIterator[Store]:
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        await store_helpers.add(store, *objects)
        running = asyncio.create_task(Allocator(store, clock, Random(0)).run())
        await settle()
        yield store
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def settle() -> None:
    for _ in range(50):
        await asyncio.sleep(0)


def service_on(*targets: str) -> api.Service:
    spec = api.TaskSpec(container=builders.container())
    spec.networks.extend(api.NetworkAttachmentConfig(target=target) for target in targets)
    return builders.service(task_spec=spec)


def service_with_port(mode: api.PortConfig.PublishMode.ValueType) -> api.Service:
    web = builders.service()
    web.spec.endpoint.ports.add(published_port=8080, target_port=80, publish_mode=mode)
    return web


def find_network(store: Store, name: str) -> api.Network:
    (network,) = store.view().networks.find(by.name(name))
    return network


async def test_ingress_port_without_routing_mesh_suggests_host_mode():
    web = service_with_port(api.PortConfig.PublishMode.INGRESS)
    async with run_allocator(ingress_network("i"), web, task := builders.task(web)) as store:
        stored = store.view().tasks.get(task.id)
        assert State.NEW == stored.status.state
        assert stored.status.err.startswith("network support is unavailable")
        assert "port 8080" in stored.status.err
        assert "mode=host" in stored.status.err


async def test_task_with_host_port_becomes_pending():
    web = service_with_port(api.PortConfig.PublishMode.HOST)
    async with run_allocator(ingress_network("i"), web, task := builders.task(web)) as store:
        assert State.PENDING == store.view().tasks.get(task.id).status.state


async def test_allocator_that_starts_on_a_full_disk_finishes_once_there_is_space():
    clock, disk, web = FakeClock(), FullDisk(), builders.service()
    async with Store(disk, clock) as store:
        await store_helpers.add(store, web, task := builders.task(web))
        disk.full = True
        running = asyncio.create_task(Allocator(store, clock, Random(0)).run())
        await settle()
        assert State.NEW == store.view().tasks.get(task.id).status.state
        disk.full = False
        clock.advance(seconds=1)
        await settle()
        assert State.PENDING == store.view().tasks.get(task.id).status.state
        assert networks.is_predefined(find_network(store, "host"))
        running.cancel()


async def test_predefined_networks_are_usable():
    async with run_allocator() as store:
        for name, driver in (("host", "host"), ("bridge", "bridge"), ("none", "null")):
            web = service_on(find_network(store, name).id)
            await store_helpers.add(store, web, task := builders.task(web))
            await settle()
            stored = store.view().tasks.get(task.id)
            assert State.PENDING == stored.status.state
            (attachment,) = stored.networks
            assert driver == attachment.network.driver_state.name
            assert networks.is_allocated(attachment.network)


async def test_task_on_unsupported_network_waits_with_reason():
    async with run_allocator(front := builders.network("front")) as store:
        await store_helpers.add(store, web := service_on(front.id), task := builders.task(web))
        await settle()
        stored = store.view().tasks.get(task.id)
        assert (State.NEW, 0) == (stored.status.state, len(stored.networks))
        assert "no node supports network front" in stored.status.err


async def test_imported_network_keeps_its_tasks():
    """The network was allocated by Docker's manager."""
    ingress = ingress_network("i")
    ingress.ipam.driver.name = "default"
    web = service_with_port(api.PortConfig.PublishMode.INGRESS)
    attached = [api.NetworkAttachment(network=ingress, addresses=["10.0.0.5/24"])]
    existing = builders.task(web, state=State.PREPARING, node_id="n", networks=attached)
    async with run_allocator(ingress, web, existing) as store:
        assert State.PREPARING == store.view().tasks.get(existing.id).status.state
