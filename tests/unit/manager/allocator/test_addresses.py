"""Address allocation on Docker overlay networks."""

import pytest

from swarmd import api
from swarmd.rules.networking import network_addresses
from swarmd.store import Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from tests.unit.manager.allocator.harness import docker_node, network, running, service_on, settle
from workers.manager.membership.startup.bootstrap import ingress_network

State = api.TaskState
DNSRR = api.EndpointSpec.ResolutionMode.DNSRR


def build_tasks(service: api.Service, count: int = 1, **fields) -> list[api.Task]:
    return [builders.task(service, slot=slot + 1, **fields) for slot in range(count)]


def used_addresses(store: Store) -> list[str]:
    """Return all allocated addresses, counting each virtual IP once."""
    tx = store.view()
    keys = [key for obj in tx.services.find() for key in network_addresses.of_service(obj)]
    keys += [key for obj in tx.nodes.find() for key in network_addresses.of_node(obj)]
    keys += [key for obj in tx.tasks.find() for key in network_addresses.of_task(obj)]
    return [key for key in keys if network_addresses.is_own(key)]


async def shut_down(store: Store, *tasks: api.Task) -> None:
    for task in tasks:
        await store_helpers.edit(
            store, task, lambda updated: setattr(updated.status, "state", State.SHUTDOWN)
        )
    await settle()


async def test_task_gets_node_and_address_on_each_network():
    front, node = network("front"), docker_node()
    web = service_on(front, ports=(80,))
    (task,) = build_tasks(web)
    async with running(ingress_network("i"), front, node, web, task) as store:
        tx = store.view()
        stored = tx.tasks.get(task.id)
        assert (State.ASSIGNED, node.id) == (stored.status.state, stored.node_id)
        assert ["ingress", "front"] == [
            item.network.spec.annotations.name for item in stored.networks
        ]
        assert ["10.0.0.0/20", "10.0.16.0/24"] == [
            item.network.ipam.configs[0].subnet for item in stored.networks
        ]
        assert ["db"] == list(stored.networks[1].aliases)
        assert stored.endpoint == tx.services.get(web.id).endpoint
        assert ["i", front.id] == [item.network_id for item in stored.endpoint.virtual_ips]
        attached = {item.network.id for item in tx.nodes.get(node.id).attachments}
        assert {"i", front.id} == attached
        assert 6 == len(set(used_addresses(store))) == len(used_addresses(store))


async def test_network_is_allocated_when_engine_joins():
    front = network("front")
    web = service_on(front)
    (task,) = build_tasks(web)
    async with running(builders.node(), front, web, task) as store:
        assert "no node supports network front" in store.view().tasks.get(task.id).status.err
        assert not store.view().networks.get(front.id).ipam.configs
        await store_helpers.add(store, docker_node())
        await settle()
        stored = store.view().tasks.get(task.id)
        assert (State.ASSIGNED, "") == (stored.status.state, stored.status.err)


async def test_dnsrr_service_has_no_virtual_ip():
    front = network("front")
    web = service_on(front, mode=DNSRR)
    async with running(front, docker_node(), web, *build_tasks(web)) as store:
        assert not store.view().services.get(web.id).endpoint.virtual_ips
        assert 2 == len(used_addresses(store))


async def test_update_keeps_existing_virtual_ips():
    front, back = network("front"), network("back")
    web = service_on(front)
    async with running(front, back, docker_node(), web) as store:
        (before,) = store.view().services.get(web.id).endpoint.virtual_ips
        join = api.NetworkAttachmentConfig(target=back.id)
        await store_helpers.edit(
            store, web, lambda updated: updated.spec.task.networks.append(join)
        )
        await settle()
        vips = store.view().services.get(web.id).endpoint.virtual_ips
        assert (before, back.id) == (vips[0], vips[1].network_id)
        await store_helpers.edit(
            store, web, lambda updated: updated.spec.task.ClearField("networks")
        )
        await settle()
        assert not store.view().services.get(web.id).endpoint.virtual_ips


async def test_node_keeps_its_address_for_a_second_after_a_crash():
    front, node, clock = network("front"), docker_node(), FakeClock()
    web = service_on(front)
    (task,) = build_tasks(web)

    def crash(tx):
        failed = tx.tasks.copy(task.id)
        failed.status.state = State.FAILED
        tx.tasks.update(failed)

    async with running(front, node, web, task, clock=clock) as store:
        (attachment,) = store.view().nodes.get(node.id).attachments
        await store.update(crash)
        await settle()
        assert [attachment] == list(store.view().nodes.get(node.id).attachments)
        clock.advance(seconds=1)
        await settle()
        assert not store.view().nodes.get(node.id).attachments


async def test_tasks_wait_for_addresses_in_full_subnet():
    """A /29 fits the gateway, the service, the node and three tasks."""
    front = network("front", "10.9.0.0/29")
    web = service_on(front)
    tasks = build_tasks(web, 5)
    async with running(front, docker_node(), web, *tasks) as store:

        def in_state(state: int) -> list[api.Task]:
            return [task for task in store.view().tasks.find() if task.status.state == state]

        waiting = in_state(State.PENDING) + in_state(State.NEW)
        assert waiting
        assert all("no free address" in task.status.err for task in waiting)
        while in_state(State.ASSIGNED):
            assert len(set(used_addresses(store))) == len(used_addresses(store)) <= 5
            await shut_down(store, in_state(State.ASSIGNED)[0])
        assert 5 == len(in_state(State.SHUTDOWN)), "every task should have run"
        assert 1 == len(used_addresses(store)), "only the virtual IP should remain"


@pytest.mark.parametrize("lost", ["node", "task"])
async def test_deleting_holder_releases_addresses(lost: str):
    front, node = network("front"), docker_node()
    task = builders.task(spec={"networks": [{"target": front.id}]}, node_id=node.id)
    async with running(front, node, task) as store:
        assert 2 == len(used_addresses(store))
        await store.update(
            lambda tx: getattr(tx, f"{lost}s").delete({"node": node, "task": task}[lost].id)
        )
        await settle()
        assert (1 if lost == "node" else 0) == len(used_addresses(store))


async def test_old_virtual_ip_is_reserved_while_task_refers_to_it():
    front = network("front")
    web = service_on(front)
    (task,) = build_tasks(web)
    async with running(front, docker_node(), web, task) as store:
        (old,) = store.view().services.get(web.id).endpoint.virtual_ips
        await store_helpers.edit(
            store, web, lambda updated: setattr(updated.spec.endpoint, "mode", DNSRR)
        )
        await settle()
        assert old in store.view().tasks.get(task.id).endpoint.virtual_ips
        spec = {"networks": [{"target": front.id, "addresses": [old.addr]}]}
        await store_helpers.add(store, other := builders.task(spec=spec))
        await settle()
        assert "is already in use" in store.view().tasks.get(other.id).status.err
        await shut_down(store, task)
        assert State.ASSIGNED == store.view().tasks.get(other.id).status.state


async def test_existing_allocations_are_preserved():
    """After an import, running containers depend on the existing subnet and addresses."""
    front, node = network("front"), docker_node()
    front.ipam.configs.add(subnet="10.0.5.0/24", gateway="10.0.5.1")
    web = service_on(front)
    web.endpoint.virtual_ips.add(network_id=front.id, addr="10.0.5.2/24")
    attached = [api.NetworkAttachment(network=front, addresses=["10.0.5.3/24"])]
    node.attachments.add(network=front, addresses=["10.0.5.4/24"])
    existing = builders.task(web, state=State.RUNNING, node_id=node.id, networks=attached)
    async with running(front, node, web, existing) as store:
        before = used_addresses(store)
        assert {"10.0.5.2", "10.0.5.3", "10.0.5.4"} == {key.split()[1] for key in before}
        await store_helpers.add(store, *build_tasks(web))
        await settle()
        assert "10.0.5.5" in {key.split()[1] for key in used_addresses(store)}


async def test_attachment_task_is_deleted_with_its_node():
    """The engine can no longer detach it, so it would block removal of the network."""
    front, node = network("front"), docker_node()
    attachment_spec = {"networks": [{"target": front.id}], "attachment": {"container_id": "c"}}
    task = builders.task(spec=attachment_spec, node_id=node.id)
    async with running(front, node, task) as store:
        assert State.ASSIGNED == store.view().tasks.get(task.id).status.state
        await store.update(lambda tx: tx.nodes.delete(node.id))
        await settle()
        assert (None, []) == (store.view().tasks.get(task.id), used_addresses(store))


async def test_stopped_task_does_not_wait_for_address():
    front = network("front", "10.9.0.0/29")
    web = service_on(front)
    tasks = build_tasks(web, 5)
    async with running(front, docker_node(), web, *tasks) as store:
        (waiting, *_) = (t for t in store.view().tasks.find() if t.status.state == State.NEW)
        stop = lambda updated: setattr(updated, "desired_state", State.SHUTDOWN)  # noqa: E731
        await store_helpers.edit(store, waiting, stop)
        await shut_down(store, next(t for t in store.view().tasks.find() if t.node_id))
        assert State.SHUTDOWN == store.view().tasks.get(waiting.id).status.state


async def test_local_network_gets_no_addresses():
    macvlan = builders.network(
        spec={"annotations": {"name": "cards"}, "driver_config": {"name": "macvlan"}},
        driver_state={"name": "macvlan"},
        ipam={"driver": {}},
    )
    service = service_on(macvlan)
    swarmd_node = builders.node(id="a")  # swarmd nodes cannot create local networks
    swarmd_node.description.engine.plugins.add(type="Network", name="macvlan")
    async with running(
        docker_node(id="b"), swarmd_node, macvlan, service, *build_tasks(service, 2)
    ) as store:
        tasks = store.view().tasks.find()
        assert [(State.ASSIGNED, "b")] * 2 == [(task.status.state, task.node_id) for task in tasks]
        (attached,) = tasks[0].networks
        assert ([], ["db"]) == (list(attached.addresses), list(attached.aliases))
        (listed,) = store.view().services.get(service.id).endpoint.virtual_ips
        assert (macvlan.id, "") == (listed.network_id, listed.addr)
