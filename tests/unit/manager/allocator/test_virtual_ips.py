"""Virtual IPs for stored services that lack one."""

from swarmd import api
from tests.support.objects import builders
from tests.unit.manager.allocator.harness import (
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
