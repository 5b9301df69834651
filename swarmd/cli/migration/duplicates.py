"""Resolve conflicts between imported networks without restarting any container.

- Duplicate name: the oldest network keeps it and the others get a numeric suffix, because Docker
  Engine identifies networks by name.
- Overlapping subnets: both are kept. They conflict only for a task attached to both networks.
- Duplicate address: running tasks take precedence, then older services. Others get a new address.

SwarmKit can allocate an address twice after a leader change, and does not check for overlaps if a
network has an IP range.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from itertools import combinations, count
from typing import Any, Final

from swarmd import api
from swarmd.api import networks, times
from swarmd.cli.migration.source_cluster import ImportNote
from swarmd.rules.networking import network_addresses

_VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"


def resolve(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    """Modify the store to prevent new collisions, and yield a note for each conflict."""
    yield from _rename_duplicates(store)
    yield from _report_overlaps(store)
    yield from _resolve_addresses(store)


def _sort_by_age(objects: Iterable[Any]) -> list[Any]:
    return sorted(objects, key=lambda obj: (times.seconds(obj.meta.created_at), obj.id))


def _rename_duplicates(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    taken = {network.spec.annotations.name.lower() for network in store.networks}
    seen: set[str] = set()
    for network in _sort_by_age(store.networks):
        name = network.spec.annotations.name
        if name.lower() in seen:
            numbered = (f"{name}-{number}" for number in count(2))
            network.spec.annotations.name = next(
                candidate for candidate in numbered if candidate.lower() not in taken
            )
            taken.add(network.spec.annotations.name.lower())
            yield ImportNote(
                f"network {name}",
                f"duplicate name: the newer network, {network.id}, was renamed to"
                f" {network.spec.annotations.name}",
            )
        seen.add(name.lower())


def _report_overlaps(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    overlays = _sort_by_age(filter(networks.spans_nodes, store.networks))
    for older, younger in combinations(overlays, 2):
        subject, other = (
            f"network {network.spec.annotations.name}" for network in (younger, older)
        )
        if shared_ids := _parse_vxlan_ids(older) & _parse_vxlan_ids(younger):
            yield ImportNote(
                subject,
                f"shares VXLAN ID {min(shared_ids)} with {other}, so their traffic is not isolated:"
                " move its services to a new network",
            )
        for subnet in _parse_subnets(younger):
            if any(subnet.overlaps(older_subnet) for older_subnet in _parse_subnets(older)):
                yield ImportNote(
                    subject,
                    f"subnet {subnet} overlaps with {other}: both are kept, but a service attached"
                    " to both can reach only one",
                )


def _parse_subnets(network: api.Network) -> list[Any]:
    return [
        ip_network(config.subnet, strict=False) for config in network.ipam.configs if config.subnet
    ]


def _parse_vxlan_ids(network: api.Network) -> set[int]:
    text = network.driver_state.options.get(_VXLAN_IDS, "")
    return {int(part) for part in text.split(",") if part.isdecimal()}


def _resolve_addresses(store: api.StoreSnapshot) -> Iterator[ImportNote]:
    names = {network.id: network.spec.annotations.name for network in store.networks}
    owners: dict[str, list[str]] = defaultdict(list)
    yield from _claim_task_addresses(store, names, owners)
    yield from _claim_service_addresses(store, names, owners)
    for node in store.nodes:  # no note is needed: Docker Engine accepts a new node address
        conflicting = [
            attachment
            for attachment in node.attachments
            if any(map(owners.get, _address_keys(attachment)))
        ]
        for attachment in conflicting:
            node.attachments.remove(attachment)
        owners |= {
            key: [f"node {node.id}"]
            for attachment in node.attachments
            for key in _address_keys(attachment)
        }


def _address_keys(attachment: api.NetworkAttachment) -> list[str]:
    return [
        network_addresses.key(attachment.network.id, address) for address in attachment.addresses
    ]


def _claim_task_addresses(
    store: api.StoreSnapshot, names: dict[str, str], owners: dict[str, list[str]]
) -> Iterator[ImportNote]:
    for task in _sort_by_age(store.tasks):
        service = f"service {task.service_annotations.name or task.id}"
        for key in filter(network_addresses.is_own, network_addresses.of_task(task)):
            if owners[key]:
                yield _conflict_note(key, names, service, owners[key][0])
            owners[key].append(f"a task of {service}")


def _claim_service_addresses(
    store: api.StoreSnapshot, names: dict[str, str], owners: dict[str, list[str]]
) -> Iterator[ImportNote]:
    for service in _sort_by_age(store.services):
        subject = f"service {service.spec.annotations.name}"
        for vip in [vip for vip in service.endpoint.virtual_ips if vip.addr]:
            key = network_addresses.key(vip.network_id, vip.addr)
            if owners[key]:
                service.endpoint.virtual_ips.remove(vip)
                yield _conflict_note(key, names, subject, owners[key][0])
            owners[key].append(subject)


def _conflict_note(key: str, names: dict[str, str], subject: str, other: str) -> ImportNote:
    network_id, address = network_addresses.parts(key)
    return ImportNote(
        subject,
        f"shares {address} on network {names.get(network_id, network_id)} with {other}: it keeps"
        f" running, and `swarmd restart {subject.partition(' ')[2]}` assigns a new address",
    )
