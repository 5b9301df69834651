"""Virtual IPs for services that a 0.2.0 manager created or may take over."""

from swarmd import api
from swarmd.api.settings import kinds
from tests.support.objects import builders
from tests.unit.manager.allocator.harness import (
    MANAGER,
    network,
    running,
    service_on,
    settle,
    swarmd_node,
)


def existing_service(front: api.Network, address: str = "") -> api.Service:
    service = service_on(front)
    service.endpoint.spec.CopyFrom(service.spec.endpoint)
    service.endpoint.virtual_ips.add(network_id=front.id, native_addr=address)
    return service


def virtual_ips(store) -> list[str]:
    services = store.view().services.find()
    return sorted(vip.native_addr for service in services for vip in service.endpoint.virtual_ips)


async def test_allocation_waits_until_all_managers_are_upgraded():
    front, old = network("front", "10.5.0.0/24"), swarmd_node(role=MANAGER)
    plugins = old.description.engine.plugins
    plugins.remove(next(plugin for plugin in plugins if plugin.name == "network.vip"))

    def upgrade(tx) -> None:
        node = tx.nodes.copy(old.id)
        kinds.describe(node.description)
        tx.nodes.update(node)

    services = (existing_service(front), service_on(front))
    async with running(swarmd_node(role=MANAGER), old, front, *services) as store:
        assert ["", ""] == virtual_ips(store)
        await store.update(upgrade)
        await settle()
        assert ["10.5.0.2/24", "10.5.0.3/24"] == virtual_ips(store)


async def test_upgrade_leaves_addresses_for_tasks():
    front = network("front", "10.5.0.0/29")
    async with running(swarmd_node(), front, *(existing_service(front) for _ in range(6))) as store:
        await settle()
        assert ["", "", *(f"10.5.0.{host}/29" for host in (2, 3, 4, 5))] == virtual_ips(store)


async def test_address_that_old_manager_gave_to_task_is_replaced():
    front = network("front", "10.5.0.0/24")
    web, db = existing_service(front, "10.5.0.2/24"), existing_service(front, "10.5.0.9/24")
    task = builders.task(web, slot=1)
    task.status.state = api.TaskState.RUNNING
    task.networks.add(network=front, addresses=["10.5.0.2/24"])
    async with running(swarmd_node(), front, web, db, task) as store:
        assert ["10.5.0.3/24", "10.5.0.9/24"] == virtual_ips(store)
