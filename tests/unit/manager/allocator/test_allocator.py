"""Tasks leave NEW with what they need, or stay there and say why."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

from swarmd import api
from swarmd.api import networks
from swarmd.store import MemoryBackend, Store, by
from tests.fakes.clock import FakeClock
from tests.support import builders, store_helpers
from workers.manager.allocator.allocator import Allocator
from workers.manager.startup.bootstrap import ingress_network

State = api.TaskState


@asynccontextmanager
async def allocating(*objects) -> AsyncIterator[Store]:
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


def on(*targets: str) -> api.Service:
    spec = api.TaskSpec(container=builders.container())
    spec.networks.extend(api.NetworkAttachmentConfig(target=target) for target in targets)
    return builders.service(task_spec=spec)


def publishing(mode: api.PortConfig.PublishMode.ValueType) -> api.Service:
    web = builders.service()
    web.spec.endpoint.ports.add(published_port=8080, target_port=80, publish_mode=mode)
    return web


def named(store: Store, name: str) -> api.Network:
    (found,) = store.view().networks.find(by.name(name))
    return found


async def test_a_task_with_an_ingress_port_stays_new_and_says_what_to_do():
    web = publishing(api.PortConfig.PublishMode.INGRESS)
    async with allocating(ingress_network("i"), web, task := builders.task(web)) as store:
        now = store.view().tasks.get(task.id)
        assert State.NEW == now.status.state
        assert now.status.err.startswith(networks.UNAVAILABLE)
        assert "port 8080" in now.status.err
        assert "mode=host" in now.status.err


async def test_a_task_with_a_host_port_goes_on():
    web = publishing(api.PortConfig.PublishMode.HOST)
    async with allocating(ingress_network("i"), web, task := builders.task(web)) as store:
        assert State.PENDING == store.view().tasks.get(task.id).status.state


async def test_services_can_be_on_the_networks_that_each_node_has():
    async with allocating() as store:
        for name, driver in (("host", "host"), ("bridge", "bridge"), ("none", "null")):
            web = on(named(store, name).id)
            await store_helpers.add(store, web, task := builders.task(web))
            await settle()
            now = store.view().tasks.get(task.id)
            assert State.PENDING == now.status.state
            (attachment,) = now.networks
            assert driver == attachment.network.driver_state.name
            assert networks.is_allocated(attachment.network)


async def test_a_task_on_any_other_network_waits_and_says_why():
    async with allocating(front := builders.network("front")) as store:
        await store_helpers.add(store, web := on(front.id), task := builders.task(web))
        await settle()
        now = store.view().tasks.get(task.id)
        assert (State.NEW, 0) == (now.status.state, len(now.networks))
        assert "no node can carry network front" in now.status.err


async def test_a_new_leader_takes_back_what_an_earlier_version_sent_to_its_end():
    """Its network has neither driver nor addresses: a Docker Engine ends when it gets the task."""
    web = publishing(api.PortConfig.PublishMode.INGRESS)
    bare = api.Network(id="i", spec=ingress_network("i").spec)
    attached = [api.NetworkAttachment(network=bare)]
    sent = [
        builders.task(web, state=state, node_id="n", networks=attached)
        for state in (State.PENDING, State.ASSIGNED, State.PREPARING)
    ]
    over = builders.task(web, state=State.COMPLETE, node_id="n", networks=attached)
    async with allocating(bare, web, over, *sent) as store:
        tasks = store.view().tasks
        assert {State.REJECTED} == {tasks.get(one.id).status.state for one in sent}
        assert State.COMPLETE == tasks.get(over.id).status.state


async def test_every_network_names_its_driver_as_clients_expect():
    old = builders.network("front")
    async with allocating(old) as store:
        assert "overlay" == store.view().networks.get(old.id).driver_state.name


async def test_an_imported_network_keeps_its_tasks_and_its_addresses():
    """Docker's own manager allocated it."""
    ingress = ingress_network("i")
    ingress.ipam.driver.name = "default"
    web = publishing(api.PortConfig.PublishMode.INGRESS)
    attached = [api.NetworkAttachment(network=ingress, addresses=["10.0.0.5/24"])]
    there = builders.task(web, state=State.PREPARING, node_id="n", networks=attached)
    async with allocating(ingress, web, there) as store:
        assert State.PREPARING == store.view().tasks.get(there.id).status.state
