"""Networks of swarmd's own nodes, and of both kinds of nodes in one cluster."""

from swarmd import api
from swarmd.api import kinds, networks
from tests.support import builders, store_helpers
from tests.unit.manager.allocator.test_addresses import engine, network, on, running, settle
from workers.manager.startup.bootstrap import ingress_network

MANAGER = api.NodeRole.MANAGER


def own_node(**fields) -> api.Node:
    """One of ours that carries networks."""
    node = builders.node(**fields)
    for name in ("bridge", "swarmd"):
        node.description.engine.plugins.add(type="Network", name=name)
    kinds.describe(node.description)
    return node


def carried(name: str, carrier: str) -> api.Network:
    made = network(name)
    made.spec.driver_config.options[networks.CARRIER] = carrier
    return made


async def test_our_nodes_carry_networks_where_no_engine_does():
    front, ingress = network("front"), ingress_network("i")
    web = on(front, ports=(80,))
    task = builders.task(web, slot=1)
    async with running(own_node(), front, ingress, web, task) as store:
        tx = store.view()
        assert ["swarmd"] * 2 == [one.driver_state.name for one in (*_spanning(tx),)]
        placed, (node,) = tx.tasks.get(task.id), tx.nodes.find()
        assert node.id == placed.node_id
        assert all(one.addresses for one in (*placed.networks, *node.attachments))
        assert 2 == len(placed.networks) == len(node.attachments)


async def test_services_have_no_virtual_address_there_but_name_the_network():
    front = network("front")
    web = on(front)
    async with running(own_node(), front, web) as store:
        (named,) = store.view().services.get(web.id).endpoint.virtual_ips
        assert (front.id, "") == (named.network_id, named.addr)


async def test_a_network_is_the_engines_where_both_are_unless_its_owner_says_otherwise():
    front, ours = network("front"), carried("ours", "nodes")
    async with running(own_node(), engine(), front, ours) as store:
        assert "overlay" == store.view().networks.get(front.id).driver_state.name
        assert "swarmd" == store.view().networks.get(ours.id).driver_state.name


async def test_each_kind_of_node_has_its_ingress_and_a_service_keeps_its_own():
    ours, theirs = own_node(), engine()
    before, later = on(ports=(80,)), on(ports=(81,))
    async with running(ours, ingress_network("i"), before) as store:
        await store_helpers.add(store, theirs)
        await settle()
        await store_helpers.add(store, later)
        await settle()
        tx = store.view()
        (of_nodes,) = (one.network.id for one in tx.nodes.get(ours.id).attachments)
        (of_engines,) = (one.network.id for one in tx.nodes.get(theirs.id).attachments)
        assert ("i", "ingress-engines") == (of_nodes, _name(tx, of_engines))
        assert [of_nodes] == _ingress_of(tx, before)
        assert [of_engines] == _ingress_of(tx, later)


async def test_nothing_is_ours_until_every_manager_knows_of_it():
    new, old = own_node(name="new", role=MANAGER), builders.node("old", role=MANAGER)
    front = network("front")
    web = on(front)
    task = builders.task(web, slot=1)
    async with running(new, old, front, web, task) as store:
        assert "upgrade old" in store.view().tasks.get(task.id).status.err
        await store_helpers.edit(store, old, lambda own: kinds.describe(own.description))
        await settle()
        assert new.id == store.view().tasks.get(task.id).node_id


async def test_a_network_whose_carrier_is_not_there_waits_and_says_so():
    front = carried("front", "engines")
    web = on(front)
    task = builders.task(web, slot=1)
    async with running(own_node(), front, web, task) as store:
        assert "carried by Docker Engines" in store.view().tasks.get(task.id).status.err


async def test_a_network_that_lost_its_carrier_says_whose_it_is():
    front, theirs = network("front"), engine()
    web = on(front)
    async with running(theirs, front) as store:
        await store.update(lambda tx: tx.nodes.delete(theirs.id))
        task = builders.task(web, slot=1)
        await store_helpers.add(store, own_node(), web, task)
        await settle()
        told = store.view().tasks.get(task.id).status.err
        assert "network front is carried by Docker Engines" in told


def encrypted() -> tuple[api.Network, api.Service, api.Task]:
    """Such a network of our nodes, with a service and its task."""
    hidden = carried("hidden", "nodes")
    hidden.spec.driver_config.options["encrypted"] = ""
    web = on(hidden)
    return hidden, web, builders.task(web, slot=1)


async def test_an_encrypted_network_is_on_nodes_that_can_encrypt():
    hidden, web, task = encrypted()
    plain, able = own_node(), own_node()
    async with running(plain, hidden, web, task) as store:
        told = store.view().tasks.get(task.id).status.err
        assert "no WireGuard on 1 node for encrypted network hidden: install" in told
        able.description.engine.plugins.add(type=networks.WIREGUARD, name="key")
        await store_helpers.add(store, able)
        await settle()
        assert able.id == store.view().tasks.get(task.id).node_id


async def test_an_encrypted_ingress_is_on_nodes_that_can_encrypt():
    plain, able, ingress = own_node(), own_node(), ingress_network("i")
    able.description.engine.plugins.add(type=networks.WIREGUARD, name="key")
    ingress.spec.driver_config.options["encrypted"] = ""
    async with running(plain, able, ingress) as store:
        assert not store.view().nodes.get(plain.id).attachments
        assert store.view().nodes.get(able.id).attachments

        def install(one: api.Node) -> None:
            one.description.engine.plugins.add(type=networks.WIREGUARD, name="another")

        await store_helpers.edit(store, plain, install)
        await settle()
        assert store.view().nodes.get(plain.id).attachments


async def test_none_is_encrypted_until_every_manager_knows_of_it():
    """An older one could lead its tasks to nodes that send them in the clear."""
    new, old = own_node(name="new", role=MANAGER), own_node(name="old", role=MANAGER)
    new.description.engine.plugins.add(type=networks.WIREGUARD, name="key")
    known = [one for one in old.description.engine.plugins if one.name != "network.encrypted"]
    del old.description.engine.plugins[:]
    old.description.engine.plugins.extend(known)
    hidden, web, task = encrypted()
    async with running(new, old, hidden, web, task) as store:
        assert "knows encrypted networks" in store.view().tasks.get(task.id).status.err
        await store_helpers.edit(store, old, lambda own: kinds.describe(own.description))
        await settle()
        assert new.id == store.view().tasks.get(task.id).node_id


def _spanning(tx) -> list[api.Network]:
    return [one for one in tx.networks.find() if networks.spans_nodes(one)]


def _name(tx, network_id: str) -> str:
    return tx.networks.get(network_id).spec.annotations.name


def _ingress_of(tx, service: api.Service) -> list[str]:
    return [one.network_id for one in tx.services.get(service.id).endpoint.virtual_ips]
