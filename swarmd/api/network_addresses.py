"""The addresses of a subnet, and who holds which, as keys of the store's index (pure).

A service holds its virtual addresses, a node those of its attachments. A task holds its own until
it has ended, and so long also the virtual ones that it was told: its engine still balances by them.
"""

from collections.abc import Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network
from typing import Any, Final, NamedTuple

from swarmd import api
from swarmd.api import addresses
from swarmd.api.networks import spans_nodes

_RUNNING = api.TaskState.RUNNING
_TOLD: Final = "/told"


def key(network_id: str, address: str) -> str:
    """One address of one network; a prefix length does not matter."""
    return f"{network_id} {address.partition('/')[0]}"


def reference_key(network_id: str, address: str) -> str:
    """A virtual one that a task was told: it counts for its service, and not once more."""
    return f"{network_id}{_TOLD} {address.partition('/')[0]}"


def parts(held: str) -> tuple[str, str]:
    """The network and the address of a key of either kind."""
    network_id, _, address = held.partition(" ")
    return network_id.removesuffix(_TOLD), address


def is_own(held: str) -> bool:
    """Whoever has that key has the address, and was not just told it."""
    return f"{_TOLD} " not in held


def of(one: Any) -> tuple[str, ...]:
    """What an object of any kind holds."""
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
    found = service.endpoint.virtual_ips
    return tuple(key(one.network_id, one.addr) for one in found if one.addr) if found else ()


def of_node(node: api.Node) -> tuple[str, ...]:
    return tuple(_attached(node.attachments))


def of_task(task: api.Task) -> tuple[str, ...]:
    # Asked at each change of each task, and most are on no network.
    if not task.networks or task.status.state > _RUNNING:
        return ()
    told = task.endpoint.virtual_ips
    return (
        *_attached(task.networks),
        *(reference_key(one.network_id, one.addr) for one in told if one.addr),
    )


def _attached(attachments: Sequence[api.NetworkAttachment]) -> Iterator[str]:
    for one in attachments:
        for address in one.addresses:
            yield key(one.network.id, address)


class AddressRange(NamedTuple):
    """What of a subnet can be given: from first to last, but for those that are kept."""

    subnet: IPv4Network
    first: int
    last: int
    kept: frozenset[int]

    @property
    def numbers(self) -> range:
        """All of it, those that are kept too."""
        return range(self.first, self.last + 1)

    @property
    def size(self) -> int:
        return len(self.numbers) - sum(one in self.numbers for one in self.kept)


def size(network: api.Network) -> int:
    """How many addresses can be given there; 0 for a network that does not span nodes."""
    return sum(one.size for one in ranges(network))


def ranges(network: api.Network) -> Sequence[AddressRange]:
    """Of each IPv4 subnet that it was given: a network from another manager may have others."""
    if not spans_nodes(network):
        return ()
    return [_room_of(one) for one in network.ipam.configs if ":" not in one.subnet]


def _room_of(config: api.IPAMConfig) -> AddressRange:
    return _room(config.subnet, config.range, (config.gateway, *sorted(config.reserved.values())))


@lru_cache(maxsize=4096)
def _room(subnet: str, within: str, kept: Sequence[str]) -> AddressRange:
    whole = IPv4Network(subnet, strict=False)
    part = IPv4Network(within, strict=False) if within else whole
    first = max(int(part[0]), int(whole[0]) + 1)
    last = min(int(part[-1]), int(whole[-1]) - 1)
    found = (addresses.parse(one) for one in kept)
    return AddressRange(whole, first, last, frozenset(int(one) for one in found if one))
