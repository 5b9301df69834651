"""Where a Docker Engine carries networks, all that is on one has an address of it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest

from swarmd import api
from swarmd.api import network_addresses
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support import builders, store_helpers
from workers.manager.allocator.allocator import Allocator
from workers.manager.ipam.address_pool import AddressPool
from workers.manager.scheduler.scheduler import Scheduler
from workers.manager.startup.bootstrap import ingress_network

State = api.TaskState
DNSRR = api.EndpointSpec.ResolutionMode.DNSRR


def engine(**fields) -> api.Node:
    """A node that carries networks, as a stock Docker Engine describes itself."""
    node = builders.node(**fields)
    for name in ("bridge", "macvlan", "overlay"):
        node.description.engine.plugins.add(type="Network", name=name)
    node.description.engine.plugins.add(type="Log", name="json-file")
    return node


@asynccontextmanager
async def running(*objects) -> AsyncIterator[Store]:
    """Allocator and scheduler, as a leader has them."""
    clock = FakeClock()
    async with Store(MemoryBackend(), clock) as store:
        await store_helpers.add(store, *objects)
        book = AddressPool()
        parts = (Allocator(store, clock, Random(7), book), Scheduler(store, clock, Random(7), book))
        loops = [asyncio.create_task(part.run()) for part in parts]
        await settle()
        yield store
        for loop in loops:
            loop.cancel()
        await asyncio.gather(*loops, return_exceptions=True)


async def settle() -> None:
    for _ in range(200):
        await asyncio.sleep(0)


def on(*networks: api.Network, ports: tuple[int, ...] = (), **endpoint) -> api.Service:
    spec = api.TaskSpec(container=builders.container("busybox"))
    spec.networks.extend(
        api.NetworkAttachmentConfig(target=one.id, aliases=["db"]) for one in networks
    )
    service = builders.service(task_spec=spec)
    service.spec.endpoint.MergeFrom(api.EndpointSpec(**endpoint))
    service.spec.endpoint.ports.extend(api.PortConfig(target_port=one) for one in ports)
    return service


def tasks_of(service: api.Service, count: int = 1, **fields) -> list[api.Task]:
    return [builders.task(service, slot=slot + 1, **fields) for slot in range(count)]


def network(name: str, subnet: str = "") -> api.Network:
    wish = {"configs": [{"subnet": subnet}]} if subnet else {}
    return builders.network(
        spec={"annotations": {"name": name}, "ipam": wish}, driver_state={"name": "overlay"}
    )


def held(store: Store) -> list[str]:
    """Every address that somebody has, a service's own counted once."""
    tx = store.view()
    found = [key for one in tx.services.find() for key in network_addresses.of_service(one)]
    found += [key for one in tx.nodes.find() for key in network_addresses.of_node(one)]
    found += [key for one in tx.tasks.find() for key in network_addresses.of_task(one)]
    return [one for one in found if network_addresses.is_own(one)]


async def end(store: Store, *tasks: api.Task) -> None:
    for task in tasks:
        await store_helpers.edit(
            store, task, lambda own: setattr(own.status, "state", State.SHUTDOWN)
        )
    await settle()


async def test_a_task_gets_its_node_its_networks_and_an_address_on_each():
    front, node = network("front"), engine()
    web = on(front, ports=(80,))
    (task,) = tasks_of(web)
    async with running(ingress_network("i"), front, node, web, task) as store:
        tx = store.view()
        now = tx.tasks.get(task.id)
        assert (State.ASSIGNED, node.id) == (now.status.state, now.node_id)
        assert ["ingress", "front"] == [o.network.spec.annotations.name for o in now.networks]
        assert ["10.0.0.0/20", "10.0.16.0/24"] == [
            one.network.ipam.configs[0].subnet for one in now.networks
        ]
        assert ["db"] == list(now.networks[1].aliases)
        assert now.endpoint == tx.services.get(web.id).endpoint
        assert ["i", front.id] == [one.network_id for one in now.endpoint.virtual_ips]
        there = {one.network.id for one in tx.nodes.get(node.id).attachments}
        assert {"i", front.id} == there
        assert 6 == len(set(held(store))) == len(held(store))


async def test_without_an_engine_a_network_waits_and_is_had_when_one_joins():
    front = network("front")
    web = on(front)
    (task,) = tasks_of(web)
    async with running(builders.node(), front, web, task) as store:
        assert "no node can carry network front" in store.view().tasks.get(task.id).status.err
        assert not store.view().networks.get(front.id).ipam.configs
        await store_helpers.add(store, engine())
        await settle()
        now = store.view().tasks.get(task.id)
        assert (State.ASSIGNED, "") == (now.status.state, now.status.err)


async def test_names_that_lead_to_tasks_need_no_virtual_address():
    front = network("front")
    web = on(front, mode=DNSRR)
    async with running(front, engine(), web, *tasks_of(web)) as store:
        assert not store.view().services.get(web.id).endpoint.virtual_ips
        assert 2 == len(held(store))


async def test_an_update_moves_no_address():
    front, back = network("front"), network("back")
    web = on(front)
    async with running(front, back, engine(), web) as store:
        (before,) = store.view().services.get(web.id).endpoint.virtual_ips
        join = api.NetworkAttachmentConfig(target=back.id)
        await store_helpers.edit(store, web, lambda own: own.spec.task.networks.append(join))
        await settle()
        both = store.view().services.get(web.id).endpoint.virtual_ips
        assert (before, back.id) == (both[0], both[1].network_id)
        await store_helpers.edit(store, web, lambda own: own.spec.task.ClearField("networks"))
        await settle()
        assert not store.view().services.get(web.id).endpoint.virtual_ips


async def test_a_small_subnet_fills_and_empties():
    """A /29 has gateway, service, node and three tasks; those that wait say why, then go on."""
    front = network("front", "10.9.0.0/29")
    web = on(front)
    tasks = tasks_of(web, 5)
    async with running(front, engine(), web, *tasks) as store:

        def in_state(state: int) -> list[api.Task]:
            return [one for one in store.view().tasks.find() if one.status.state == state]

        waiting = in_state(State.PENDING) + in_state(State.NEW)
        assert waiting
        assert all("no free address" in one.status.err for one in waiting)
        while in_state(State.ASSIGNED):
            assert len(set(held(store))) == len(held(store)) <= 5
            await end(store, in_state(State.ASSIGNED)[0])
        assert 5 == len(in_state(State.SHUTDOWN)), "each had its turn"
        assert 1 == len(held(store)), "the node gave its address back too"


@pytest.mark.parametrize("lost", ["node", "task"])
async def test_addresses_come_back_with_what_had_them(lost: str):
    front, node = network("front"), engine()
    task = builders.task(spec={"networks": [{"target": front.id}]}, node_id=node.id)
    async with running(front, node, task) as store:
        assert 2 == len(held(store))
        await store.update(
            lambda tx: getattr(tx, f"{lost}s").delete({"node": node, "task": task}[lost].id)
        )
        await settle()
        assert (1 if lost == "node" else 0) == len(held(store))


async def test_an_old_virtual_address_is_nobodys_while_a_task_goes_by_it():
    front = network("front")
    web = on(front)
    (task,) = tasks_of(web)
    async with running(front, engine(), web, task) as store:
        (old,) = store.view().services.get(web.id).endpoint.virtual_ips
        await store_helpers.edit(store, web, lambda own: setattr(own.spec.endpoint, "mode", DNSRR))
        await settle()
        assert old in store.view().tasks.get(task.id).endpoint.virtual_ips
        wish = {"networks": [{"target": front.id, "addresses": [old.addr]}]}
        await store_helpers.add(store, other := builders.task(spec=wish))
        await settle()
        assert "is taken" in store.view().tasks.get(other.id).status.err
        await end(store, task)
        assert State.ASSIGNED == store.view().tasks.get(other.id).status.state


async def test_what_another_manager_allocated_stays_so():
    """As after an import: subnet, ids and addresses are the running containers'."""
    front, node = network("front"), engine()
    front.ipam.configs.add(subnet="10.0.5.0/24", gateway="10.0.5.1")
    web = on(front)
    web.endpoint.virtual_ips.add(network_id=front.id, addr="10.0.5.2/24")
    attached = [api.NetworkAttachment(network=front, addresses=["10.0.5.3/24"])]
    node.attachments.add(network=front, addresses=["10.0.5.4/24"])
    there = builders.task(web, state=State.RUNNING, node_id=node.id, networks=attached)
    async with running(front, node, web, there) as store:
        before = held(store)
        assert {"10.0.5.2", "10.0.5.3", "10.0.5.4"} == {one.split()[1] for one in before}
        await store_helpers.add(store, *tasks_of(web))
        await settle()
        assert "10.0.5.5" in {one.split()[1] for one in held(store)}


async def test_a_container_attached_by_hand_goes_with_its_node():
    """Its engine cannot say any more that it is gone, and the network could not be removed."""
    front, node = network("front"), engine()
    by_hand = {"networks": [{"target": front.id}], "attachment": {"container_id": "c"}}
    task = builders.task(spec=by_hand, node_id=node.id)
    async with running(front, node, task) as store:
        assert State.ASSIGNED == store.view().tasks.get(task.id).status.state
        await store.update(lambda tx: tx.nodes.delete(node.id))
        await settle()
        assert (None, []) == (store.view().tasks.get(task.id), held(store))


async def test_a_task_that_is_wanted_no_more_waits_for_no_address():
    front = network("front", "10.9.0.0/29")
    web = on(front)
    tasks = tasks_of(web, 5)
    async with running(front, engine(), web, *tasks) as store:
        (waiting, *_) = (t for t in store.view().tasks.find() if t.status.state == State.NEW)
        stop = lambda own: setattr(own, "desired_state", State.SHUTDOWN)  # noqa: E731
        await store_helpers.edit(store, waiting, stop)
        await end(store, next(t for t in store.view().tasks.find() if t.node_id))
        assert State.SHUTDOWN == store.view().tasks.get(waiting.id).status.state


async def test_on_a_network_of_the_engines_own_they_give_the_addresses():
    own = builders.network(
        spec={"annotations": {"name": "cards"}, "driver_config": {"name": "macvlan"}},
        driver_state={"name": "macvlan"},
        ipam={"driver": {}},
    )
    service = on(own)
    elsewhere = builders.node(id="a")  # swarmd's own nodes make none
    elsewhere.description.engine.plugins.add(type="Network", name="macvlan")
    async with running(engine(id="b"), elsewhere, own, service, *tasks_of(service, 2)) as store:
        found = store.view().tasks.find()
        assert [(State.ASSIGNED, "b")] * 2 == [(one.status.state, one.node_id) for one in found]
        (attached,) = found[0].networks
        assert ([], ["db"]) == (list(attached.addresses), list(attached.aliases))
        (listed,) = store.view().services.get(service.id).endpoint.virtual_ips
        assert (own.id, "") == (listed.network_id, listed.addr)
