"""Native overlay networks, and clusters that mix swarmd nodes with Docker Engines."""

from swarmd import api
from swarmd.api import networks
from tests.support.objects import builders, store_helpers
from tests.unit.manager.allocator.harness import (
    docker_node,
    network,
    running,
    service_on,
    settle,
    swarmd_node,
)
from workers.manager.membership.startup.bootstrap import ingress_network


def network_with_driver(name: str, carrier: str) -> api.Network:
    result = network(name)
    result.spec.driver_config.options[networks.CARRIER] = carrier
    return result


async def test_native_driver_is_used_without_docker_engines():
    front, ingress = network("front"), ingress_network("i")
    web = service_on(front, ports=(80,))
    task = builders.task(web, slot=1)
    async with running(swarmd_node(), front, ingress, web, task) as store:
        tx = store.view()
        assert ["swarmd"] * 2 == [item.driver_state.name for item in (*_overlay_networks(tx),)]
        placed, (node,) = tx.tasks.get(task.id), tx.nodes.find()
        assert node.id == placed.node_id
        assert all(item.addresses for item in (*placed.networks, *node.attachments))
        assert 2 == len(placed.networks) == len(node.attachments)


async def test_native_virtual_ip_is_stored_in_field_that_old_managers_ignore():
    front = network("front", "10.5.0.0/24")
    web = service_on(front)
    async with running(swarmd_node(), front, web) as store:
        (vip,) = store.view().services.get(web.id).endpoint.virtual_ips
        assert (front.id, "", "10.5.0.2/24") == (vip.network_id, vip.addr, vip.native_addr)


async def test_docker_driver_is_default_in_mixed_cluster():
    front, native = network("front"), network_with_driver("native", "nodes")
    async with running(swarmd_node(), docker_node(), front, native) as store:
        assert "overlay" == store.view().networks.get(front.id).driver_state.name
        assert "swarmd" == store.view().networks.get(native.id).driver_state.name


async def test_each_driver_has_an_ingress_and_services_keep_theirs():
    native, docker = swarmd_node(), docker_node()
    before, later = service_on(ports=(80,)), service_on(ports=(81,))
    async with running(native, ingress_network("i"), before) as store:
        await store_helpers.add(store, docker)
        await settle()
        await store_helpers.add(store, later)
        await settle()
        tx = store.view()
        (native_ingress,) = (item.network.id for item in tx.nodes.get(native.id).attachments)
        (docker_ingress,) = (item.network.id for item in tx.nodes.get(docker.id).attachments)
        assert ("i", "ingress-engines") == (native_ingress, _name(tx, docker_ingress))
        assert [native_ingress] == _ingress_of(tx, before)
        assert [docker_ingress] == _ingress_of(tx, later)


async def test_unavailable_driver_is_reported():
    front = network_with_driver("front", "engines")
    web = service_on(front)
    task = builders.task(web, slot=1)
    async with running(swarmd_node(), front, web, task) as store:
        assert "requires Docker Engines" in store.view().tasks.get(task.id).status.err


async def test_lost_driver_is_named_in_task_error():
    front, docker = network("front"), docker_node()
    web = service_on(front)
    async with running(docker, front) as store:
        await store.update(lambda tx: tx.nodes.delete(docker.id))
        task = builders.task(web, slot=1)
        await store_helpers.add(store, swarmd_node(), web, task)
        await settle()
        error = store.view().tasks.get(task.id).status.err
        assert "network front requires Docker Engines" in error


def encrypted_workload() -> tuple[api.Network, api.Service, api.Task]:
    """Return an encrypted native network, a service on it and the service's task."""
    hidden = network_with_driver("hidden", "nodes")
    hidden.spec.driver_config.options["encrypted"] = ""
    web = service_on(hidden)
    return hidden, web, builders.task(web, slot=1)


async def test_encrypted_network_requires_wireguard():
    hidden, web, task = encrypted_workload()
    plain, capable = swarmd_node(), swarmd_node()
    async with running(plain, hidden, web, task) as store:
        error = store.view().tasks.get(task.id).status.err
        assert "no WireGuard on 1 node for encrypted network hidden: install" in error
        capable.description.engine.plugins.add(type=networks.WIREGUARD, name="key")
        await store_helpers.add(store, capable)
        await settle()
        assert capable.id == store.view().tasks.get(task.id).node_id


async def test_encrypted_ingress_attaches_only_to_wireguard_nodes():
    plain, capable, ingress = swarmd_node(), swarmd_node(), ingress_network("i")
    capable.description.engine.plugins.add(type=networks.WIREGUARD, name="key")
    ingress.spec.driver_config.options["encrypted"] = ""
    async with running(plain, capable, ingress) as store:
        assert not store.view().nodes.get(plain.id).attachments
        assert store.view().nodes.get(capable.id).attachments

        def install(node: api.Node) -> None:
            node.description.engine.plugins.add(type=networks.WIREGUARD, name="another")

        await store_helpers.edit(store, plain, install)
        await settle()
        assert store.view().nodes.get(plain.id).attachments


def _overlay_networks(tx) -> list[api.Network]:
    return [item for item in tx.networks.find() if networks.spans_nodes(item)]


def _name(tx, network_id: str) -> str:
    return tx.networks.get(network_id).spec.annotations.name


def _ingress_of(tx, service: api.Service) -> list[str]:
    return [item.network_id for item in tx.services.get(service.id).endpoint.virtual_ips]
