"""A running allocator, and builders for its objects."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

from swarmd import api
from swarmd.rules.settings import kinds
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.allocator.allocator import Allocator
from workers.manager.common.ipam.address_pool import AddressPool
from workers.manager.scheduler.scheduler import Scheduler


def docker_node(**fields) -> api.Node:
    """Return a node with the description that Docker Engine reports."""
    node = builders.node(**fields)
    for name in ("bridge", "macvlan", "overlay"):
        node.description.engine.plugins.add(type="Network", name=name)
    node.description.engine.plugins.add(type="Log", name="json-file")
    return node


@asynccontextmanager
async def running(*objects, clock: FakeClock | None = None) -> AsyncIterator[Store]:
    """Run an allocator and a scheduler that share an address pool."""
    clock = clock or FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        await store_helpers.add(store, *objects)
        pool = AddressPool()
        components = (
            Allocator(store, clock, Random(7), pool),
            Scheduler(store, clock, Random(7), pool),
        )
        loops = [asyncio.create_task(component.run()) for component in components]
        await settle()
        yield store
        for loop in loops:
            loop.cancel()
        await asyncio.gather(*loops, return_exceptions=True)


async def settle() -> None:
    for _ in range(200):
        await asyncio.sleep(0)


def service_on(*networks: api.Network, ports: tuple[int, ...] = (), **endpoint) -> api.Service:
    spec = api.TaskSpec(container=builders.container("busybox"))
    spec.networks.extend(
        api.NetworkAttachmentConfig(target=net.id, aliases=["db"]) for net in networks
    )
    service = builders.service(task_spec=spec)
    service.spec.endpoint.MergeFrom(api.EndpointSpec(**endpoint))
    service.spec.endpoint.ports.extend(api.PortConfig(target_port=port) for port in ports)
    return service


def network(name: str, subnet: str = "") -> api.Network:
    ipam = {"configs": [{"subnet": subnet}]} if subnet else {}
    return builders.network(
        spec={"annotations": {"name": name}, "ipam": ipam}, driver_state={"name": "overlay"}
    )


MANAGER = api.NodeRole.MANAGER


def swarmd_node(**fields) -> api.Node:
    """Return a swarmd node that supports overlay networks."""
    node = builders.node(**fields)
    for name in ("bridge", "swarmd"):
        node.description.engine.plugins.add(type="Network", name=name)
    kinds.describe(node.description)
    return node
