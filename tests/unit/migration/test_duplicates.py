"""What a swarm's networks have twice: named, decided, and no container is touched for it."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.migration import duplicates
from tests.support import builders

RUNNING, FAILED = api.TaskState.RUNNING, api.TaskState.FAILED
ADDRESS = "10.0.1.5/24"


def overlay(name: str, subnet: str = "10.0.1.0/24", vxlan: int = 4097, **fields) -> api.Network:
    options = {"com.docker.network.driver.overlay.vxlanid_list": str(vxlan)}
    return builders.network(
        name,
        driver_state={"name": "overlay", "options": options},
        ipam={"driver": {"name": "default"}, "configs": [{"subnet": subnet}]},
        **fields,
    )


@pytest.fixture
def front():
    return overlay("front")


def aged(one, seconds: float):
    one.meta.created_at.CopyFrom(times.timestamp(seconds))
    return one


def on(network: api.Network, address: str = ADDRESS) -> list[api.NetworkAttachment]:
    return [api.NetworkAttachment(network=network, addresses=[address])]


def with_vip(name: str, network: api.Network, address: str = ADDRESS) -> api.Service:
    service = builders.service(name)
    service.endpoint.virtual_ips.add(network_id=network.id, addr=address)
    return service


def settled(**objects) -> tuple[api.StoreSnapshot, str]:
    store = api.StoreSnapshot(**objects)
    return store, "\n".join(map(str, duplicates.resolve(store)))


def test_a_swarm_without_any_stays_as_it_was(front):
    web = with_vip("web", front)
    found = {
        "networks": [front, overlay("back", "10.0.2.0/24", 4098)],
        "services": [web],
        "tasks": [builders.task(web, state=RUNNING, networks=on(front, "10.0.1.6/24"))],
        "nodes": [builders.node(attachments=on(front, "10.0.1.7/24"))],
    }
    assert (api.StoreSnapshot(**found), "") == settled(**found)


def test_the_oldest_network_keeps_a_name_and_others_are_numbered():
    networks = [
        aged(overlay("Front", "10.0.3.0/24", 3, id="young"), 20),
        aged(overlay("front", "10.0.1.0/24", 1), 10),
        overlay("front-2", "10.0.2.0/24", 2),
    ]
    store, said = settled(networks=networks)
    assert ["Front-3", "front", "front-2"] == [one.spec.annotations.name for one in store.networks]
    assert "network Front: there are two: the younger, young, is Front-3 from now on" == said


def test_overlapping_subnets_stay_and_are_named(front):
    store, said = settled(networks=[aged(front, 1), aged(overlay("back", "10.0.0.0/16", 5), 2)])
    assert "10.0.0.0/16" == store.networks[1].ipam.configs[0].subnet
    assert "network back: its subnet 10.0.0.0/16 overlaps with that of network front" in said


def test_a_vxlan_id_of_two_networks_is_named(front):
    _, said = settled(networks=[aged(front, 1), aged(overlay("back", "10.0.2.0/24"), 2)])
    assert "network back: has the VXLAN id 4097 of network front too" in said


def test_two_tasks_with_one_address_run_on_and_the_younger_is_named(front):
    web, db = builders.service("web"), builders.service("db")
    tasks = [
        aged(builders.task(one, state=RUNNING, networks=on(front)), age)
        for one, age in ((web, 2), (db, 1))
    ]
    store, said = settled(networks=[front], services=[web, db], tasks=tasks)
    assert tasks == list(store.tasks)
    assert "service web: has 10.0.1.5 on network front, as a task of service db has" in said
    assert "`swarmctl service restart web`" in said


def test_what_runs_keeps_an_address_and_the_service_is_given_another(front):
    web, db = with_vip("web", front), builders.service("db")
    task = builders.task(db, state=RUNNING, networks=on(front))
    store, said = settled(networks=[front], services=[web, db], tasks=[task])
    assert not store.services[0].endpoint.virtual_ips
    assert "service web: has 10.0.1.5 on network front, as a task of service db has" in said


def test_of_two_services_the_older_keeps_it(front):
    services = [aged(with_vip("young", front), 2), aged(with_vip("old", front), 1)]
    store, said = settled(networks=[front], services=services)
    assert [0, 1] == [len(one.endpoint.virtual_ips) for one in store.services]
    assert "service young: has 10.0.1.5 on network front, as service old has" in said


def test_a_node_is_given_another_in_silence(front):
    node = builders.node(attachments=on(front))
    store, said = settled(networks=[front], services=[with_vip("web", front)], nodes=[node])
    assert ("", []) == (said, list(store.nodes[0].attachments))


def test_a_task_that_has_ended_holds_no_address(front):
    ended = builders.task(state=FAILED, networks=on(front))
    _, said = settled(networks=[front], services=[with_vip("web", front)], tasks=[ended])
    assert "" == said
