"""Tests for resolving conflicts between imported networks."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.cli.migration import duplicates
from tests.support.objects import builders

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


def created_at(obj, seconds: float):
    obj.meta.created_at.CopyFrom(times.timestamp(seconds))
    return obj


def attach(network: api.Network, address: str = ADDRESS) -> list[api.NetworkAttachment]:
    return [api.NetworkAttachment(network=network, addresses=[address])]


def with_vip(name: str, network: api.Network, address: str = ADDRESS) -> api.Service:
    service = builders.service(name)
    service.endpoint.virtual_ips.add(network_id=network.id, addr=address)
    return service


def resolve(**objects) -> tuple[api.StoreSnapshot, str]:
    store = api.StoreSnapshot(**objects)
    return store, "\n".join(map(str, duplicates.resolve(store)))


def test_store_without_conflicts_is_unchanged(front):
    web = with_vip("web", front)
    objects = {
        "networks": [front, overlay("back", "10.0.2.0/24", 4098)],
        "services": [web],
        "tasks": [builders.task(web, state=RUNNING, networks=attach(front, "10.0.1.6/24"))],
        "nodes": [builders.node(attachments=attach(front, "10.0.1.7/24"))],
    }
    assert (api.StoreSnapshot(**objects), "") == resolve(**objects)


def test_newer_network_with_duplicate_name_is_renamed():
    networks = [
        created_at(overlay("Front", "10.0.3.0/24", 3, id="young"), 20),
        created_at(overlay("front", "10.0.1.0/24", 1), 10),
        overlay("front-2", "10.0.2.0/24", 2),
    ]
    store, notes = resolve(networks=networks)
    assert ["Front-3", "front", "front-2"] == [
        network.spec.annotations.name for network in store.networks
    ]
    assert (
        "network Front: duplicate name: the newer network, young, was renamed to Front-3" == notes
    )


def test_overlapping_subnets_are_kept_and_reported(front):
    store, notes = resolve(
        networks=[created_at(front, 1), created_at(overlay("back", "10.0.0.0/16", 5), 2)]
    )
    assert "10.0.0.0/16" == store.networks[1].ipam.configs[0].subnet
    assert "network back: subnet 10.0.0.0/16 overlaps with network front" in notes


def test_duplicate_vxlan_id_is_reported(front):
    _, notes = resolve(
        networks=[created_at(front, 1), created_at(overlay("back", "10.0.2.0/24"), 2)]
    )
    assert "network back: shares VXLAN ID 4097 with network front" in notes


def test_tasks_with_same_address_are_kept_and_newer_is_reported(front):
    web, db = builders.service("web"), builders.service("db")
    tasks = [
        created_at(builders.task(service, state=RUNNING, networks=attach(front)), age)
        for service, age in ((web, 2), (db, 1))
    ]
    store, notes = resolve(networks=[front], services=[web, db], tasks=tasks)
    assert tasks == list(store.tasks)
    assert "service web: shares 10.0.1.5 on network front with a task of service db" in notes
    assert "`swarmd restart web`" in notes


def test_running_task_takes_precedence_over_virtual_ip(front):
    web, db = with_vip("web", front), builders.service("db")
    task = builders.task(db, state=RUNNING, networks=attach(front))
    store, notes = resolve(networks=[front], services=[web, db], tasks=[task])
    assert not store.services[0].endpoint.virtual_ips
    assert "service web: shares 10.0.1.5 on network front with a task of service db" in notes


def test_older_service_keeps_virtual_ip(front):
    services = [created_at(with_vip("young", front), 2), created_at(with_vip("old", front), 1)]
    store, notes = resolve(networks=[front], services=services)
    assert [0, 1] == [len(service.endpoint.virtual_ips) for service in store.services]
    assert "service young: shares 10.0.1.5 on network front with service old" in notes


def test_conflicting_node_attachment_is_removed_without_note(front):
    node = builders.node(attachments=attach(front))
    store, notes = resolve(networks=[front], services=[with_vip("web", front)], nodes=[node])
    assert ("", []) == (notes, list(store.nodes[0].attachments))


def test_finished_task_does_not_conflict(front):
    finished = builders.task(state=FAILED, networks=attach(front))
    _, notes = resolve(networks=[front], services=[with_vip("web", front)], tasks=[finished])
    assert "" == notes
