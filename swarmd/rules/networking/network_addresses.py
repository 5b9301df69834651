"""Allocatable address ranges, and the store index keys of allocated addresses.

A service owns its virtual IPs, a node owns the addresses of its attachments, and a task owns its
addresses until it terminates. Until then the task also references its service's virtual IPs,
because its engine still uses them for load balancing.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network
from typing import Any, Final, NamedTuple

from swarmd import api
from swarmd.api.networks import spans_nodes
from swarmd.rules.networking import addresses

_RUNNING = api.TaskState.RUNNING
_REFERENCE_SUFFIX: Final = "/told"


def key(network_id: str, address: str) -> str:
    """Return the index key of an address, ignoring any prefix length."""
    return f"{network_id} {address.partition('/')[0]}"


def reference_key(network_id: str, address: str) -> str:
    """Return the index key of a task's reference to a virtual IP that its service owns."""
    return f"{network_id}{_REFERENCE_SUFFIX} {address.partition('/')[0]}"


def parts(held: str) -> tuple[str, str]:
    """Split an index key into its network ID and address."""
    network_id, _, address = held.partition(" ")
    return network_id.removesuffix(_REFERENCE_SUFFIX), address


def is_own(held: str) -> bool:
    """Return whether the key denotes ownership rather than a reference."""
    return f"{_REFERENCE_SUFFIX} " not in held


def virtual_ip(vip: api.Endpoint.VirtualIP) -> str:
    """Return a stored virtual IP in CIDR notation, or "" if the entry has no address."""
    return vip.addr or vip.native_addr


def of(one: Any) -> tuple[str, ...]:
    """Return the index keys of an object of any kind."""
    match one:
        case api.Task():
            return of_task(one)
        case api.Service():
            return of_service(one)
        case api.Node():
            return of_node(one)
        case _:
            return ()


def of_service(service: api.Service) -> tuple[str, ...]:
    vips = service.endpoint.virtual_ips
    return tuple(key(vip.network_id, virtual_ip(vip)) for vip in vips if virtual_ip(vip))


def of_node(node: api.Node) -> tuple[str, ...]:
    return tuple(_attachment_keys(node.attachments))


def of_task(task: api.Task) -> tuple[str, ...]:
    # Fast path: this runs on every task change, and most tasks have no network.
    if not task.networks or task.status.state > _RUNNING:
        return ()
    vips = task.endpoint.virtual_ips
    return (
        *_attachment_keys(task.networks),
        *(reference_key(vip.network_id, vip.addr) for vip in vips if vip.addr),
    )


def _attachment_keys(attachments: Sequence[api.NetworkAttachment]) -> Iterator[str]:
    for attachment in attachments:
        for address in attachment.addresses:
            yield key(attachment.network.id, address)


class AddressRange(NamedTuple):
    """The allocatable addresses of a subnet: `first` to `last`, except those in `kept`."""

    subnet: IPv4Network
    first: int
    last: int
    kept: frozenset[int]

    @property
    def numbers(self) -> range:
        """All addresses as integers, including the reserved ones."""
        return range(self.first, self.last + 1)

    @property
    def size(self) -> int:
        return len(self.numbers) - sum(number in self.numbers for number in self.kept)


def size(network: api.Network) -> int:
    """Return the number of allocatable addresses, or 0 for a node-local network."""
    return sum(address_range.size for address_range in ranges(network))


def ranges(network: api.Network) -> Sequence[AddressRange]:
    """Return the range of each IPv4 subnet. Imported networks may also have IPv6 subnets."""
    if not spans_nodes(network):
        return ()
    return [_range_of(config) for config in network.ipam.configs if ":" not in config.subnet]


def _range_of(config: api.IPAMConfig) -> AddressRange:
    return _build_range(
        config.subnet, config.range, (config.gateway, *sorted(config.reserved.values()))
    )


@lru_cache(maxsize=4096)
def _build_range(subnet: str, ip_range: str, reserved: Sequence[str]) -> AddressRange:
    network = IPv4Network(subnet, strict=False)
    pool = IPv4Network(ip_range, strict=False) if ip_range else network
    first = max(int(pool[0]), int(network[0]) + 1)
    last = min(int(pool[-1]), int(network[-1]) - 1)
    parsed = (addresses.parse(address) for address in reserved)
    return AddressRange(
        network, first, last, frozenset(int(address) for address in parsed if address)
    )
