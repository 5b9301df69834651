"""What a swarm's networks have twice, and who keeps it (pure): no container is touched for it.

a name       the oldest network keeps it; the others are numbered, as an engine knows one by a name
a subnet     stays with both: each is a world of its own, until somebody is on both
an address   stays with what runs, then with the older service; others are given another

SwarmKit's managers gave addresses twice after a change of leaders, and look at no overlap where a
network has a range.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from itertools import combinations, count
from typing import Any, Final

from swarmd import api
from swarmd.api import network_addresses, networks, times
from swarmd.migration.source_cluster import ImportNote

_VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"


def resolve(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    """Change the store so that nothing new collides, and say what was done, or is to be done."""
    yield from _names(store)
    yield from _subnets(store)
    yield from _addresses(store)


def _by_age(found: Iterable[Any]) -> list[Any]:
    return sorted(found, key=lambda one: (times.seconds(one.meta.created_at), one.id))


def _names(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    taken = {one.spec.annotations.name.lower() for one in store.networks}
    seen: set[str] = set()
    for network in _by_age(store.networks):
        name = network.spec.annotations.name
        if name.lower() in seen:
            numbered = (f"{name}-{number}" for number in count(2))
            network.spec.annotations.name = next(
                one for one in numbered if one.lower() not in taken
            )
            taken.add(network.spec.annotations.name.lower())
            yield ImportNote(
                f"network {name}",
                f"there are two: the younger, {network.id}, is"
                f" {network.spec.annotations.name} from now on",
            )
        seen.add(name.lower())


def _subnets(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    spanning = _by_age(filter(networks.spans_nodes, store.networks))
    for older, younger in combinations(spanning, 2):
        about, other = (f"network {one.spec.annotations.name}" for one in (younger, older))
        if both := _vxlan_ids(older) & _vxlan_ids(younger):
            yield ImportNote(
                about,
                f"has the VXLAN id {min(both)} of {other} too, so that their packets mix: move its"
                " services to a new network",
            )
        for subnet in _blocks(younger):
            if any(subnet.overlaps(one) for one in _blocks(older)):
                yield ImportNote(
                    about,
                    f"its subnet {subnet} overlaps with that of {other}: both stay, but a service"
                    " on both reaches one of them only",
                )


def _blocks(network: api.Network) -> list[Any]:
    return [ip_network(one.subnet, strict=False) for one in network.ipam.configs if one.subnet]


def _vxlan_ids(network: api.Network) -> set[int]:
    text = network.driver_state.options.get(_VXLAN_IDS, "")
    return {int(one) for one in text.split(",") if one.isdecimal()}


def _addresses(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    names = {one.id: one.spec.annotations.name for one in store.networks}
    holders: dict[str, list[str]] = defaultdict(list)
    yield from _of_tasks(store, names, holders)
    yield from _of_services(store, names, holders)
    for node in store.nodes:  # its engine takes another address without a word
        held = [one for one in node.attachments if any(map(holders.get, _keys(one)))]
        for attached in held:
            node.attachments.remove(attached)
        holders |= {key: [f"node {node.id}"] for one in node.attachments for key in _keys(one)}


def _keys(attached: api.NetworkAttachment) -> list[str]:
    return [network_addresses.key(attached.network.id, one) for one in attached.addresses]


def _of_tasks(
    store: api.StoreSnapshot, names: dict[str, str], holders: dict[str, list[str]]
) -> Iterator[ImportNote]:
    for task in _by_age(store.tasks):
        service = f"service {task.service_annotations.name or task.id}"
        for key in filter(network_addresses.is_own, network_addresses.of_task(task)):
            if holders[key]:
                yield _keeps(key, names, service, holders[key][0])
            holders[key].append(f"a task of {service}")


def _of_services(
    store: api.StoreSnapshot, names: dict[str, str], holders: dict[str, list[str]]
) -> Iterator[ImportNote]:
    for service in _by_age(store.services):
        about = f"service {service.spec.annotations.name}"
        for virtual in [one for one in service.endpoint.virtual_ips if one.addr]:
            key = network_addresses.key(virtual.network_id, virtual.addr)
            if holders[key]:
                service.endpoint.virtual_ips.remove(virtual)
                yield _keeps(key, names, about, holders[key][0])
            holders[key].append(about)


def _keeps(key: str, names: dict[str, str], about: str, other: str) -> ImportNote:
    network_id, address = network_addresses.parts(key)
    return ImportNote(
        about,
        f"has {address} on network {names.get(network_id, network_id)}, as {other} has: it runs as"
        f" it does, until `swarmctl {about.replace(' ', ' restart ', 1)}` gives it another",
    )
