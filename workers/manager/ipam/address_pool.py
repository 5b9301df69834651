"""Which address of a network is given next, and on which networks a node needs one of its own.

What is taken is no list of ours: the store's objects say it (`swarmd.api.network_addresses`), also
those that the same transaction has written before. So no leader gives an address twice. What is
remembered here is where to look for a free one, so that a pick takes as long on a large network as
on a small one: first those that this leader has not come to yet, in their order, then those that
were given back, the longest ago first, as engines let go of them a little later. A new leader
starts without it.
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import addresses, network_addresses, networks
from swarmd.errors import ResourceExhaustedError
from swarmd.logs import fields, get_logger
from swarmd.store import ReadTx, WriteTx, by

log = get_logger(__name__)
NEARLY_FULL: Final = 0.8
"""Of its addresses."""


class NoAddressError(ResourceExhaustedError):
    """Something waits until an address is given back; it says of which network."""


class _Free(NamedTuple):
    address: IPv4Address
    prefix: int
    place: int = 0  # the search goes on from there; 0 for one that was given back


@dataclass(slots=True)
class _Search:
    """Where to look for a free address of one network."""

    place: int = 0
    """So many of its addresses, in their order, were looked at."""
    returned: dict[str, None] = field(default_factory=dict)
    """Those given back, the longest ago first."""


class AddressPool:
    """Gives addresses, each to one; shared by all who write them into the store."""

    def __init__(self) -> None:
        self._searches: dict[str, _Search] = {}
        self.full: set[str] = set()
        """Networks that had no free address when one was last wanted."""
        self._told: set[str] = set()
        """Networks of which it was said that they are nearly full."""

    def reset(self) -> None:
        """Start as a new leader does: what was given back meanwhile is not known."""
        self._searches.clear()
        self.full.clear()
        self._told.clear()

    def allocate(
        self, tx: ReadTx, network: api.Network, requested: str = "", *, leave_one: bool = False
    ) -> str:
        """One that is free, with the length of its subnet's prefix; raises NoAddressError.

        With `leave_one` it is not the last.
        """
        if requested:
            return check_requested(tx, network, requested)
        if network.id not in self.full:
            search = self._searches.setdefault(network.id, _Search())
            free = _free(tx, network, search)
            found = next(free, None)
            if found is None:
                self.full.add(network.id)
            elif not leave_one or any(one.address != found.address for one in free):
                self._tell(tx, network)
                search.place = found.place or search.place
                search.returned.pop(str(found.address), None)
                return f"{found.address}/{found.prefix}"
        raise exhausted_error(network, kept=leave_one)

    def _tell(self, tx: ReadTx, network: api.Network) -> None:
        """Warn once, while there is time to make a larger one."""
        used, size = count_used(tx, network.id), network_addresses.size(network)
        if used < NEARLY_FULL * size:
            self._told.discard(network.id)
        elif network.id not in self._told:
            self._told.add(network.id)
            told = fields(network=network.spec.annotations.name, taken=used, addresses=size)
            log.warning("a network is nearly full: make a larger one for new services", extra=told)

    def release(self, keys: Iterable[str]) -> None:
        """These addresses were given back: they rest while another is free."""
        for network_id, address in map(network_addresses.parts, keys):
            self.full.discard(network_id)
            returned = self._searches.setdefault(network_id, _Search()).returned
            returned.pop(address, None)
            returned[address] = None

    def recheck_full(self, tx: ReadTx) -> None:
        """Have those looked at again that are not: what took the last address was not written."""
        for network_id in list(self.full):
            network = tx.networks.get(network_id)
            if network is None or count_used(tx, network_id) < network_addresses.size(network):
                self.full.discard(network_id)

    def retain(self, network_ids: Container[str]) -> None:
        """Forget all other networks: they are gone."""
        for one in [one for one in self._searches if one not in network_ids]:
            del self._searches[one]

    def attach(self, tx: WriteTx, node_id: str, wanted: Iterable[api.Network]) -> None:
        """Give the node an address of its own on each of these that spans nodes.

        An engine waits for it before it starts a task there. Raises NoAddressError.
        """
        node = tx.nodes.get(node_id)
        if node is None:
            return
        has = {one.network.id for one in node.attachments}
        missing = [one for one in wanted if networks.spans_nodes(one) and one.id not in has]
        if not missing:
            return
        changed = tx.nodes.copy(node_id)
        for network in missing:
            changed.attachments.add(network=network, addresses=[self.allocate(tx, network)])
        tx.nodes.update(changed)


def count_used(tx: ReadTx, network_id: str) -> int:
    """How many of its addresses services, tasks and nodes have, by what is committed."""
    return sum(one.count_addresses(network_id) for one in (tx.services, tx.tasks, tx.nodes))


def is_in_use(tx: ReadTx, network_id: str, address: str) -> bool:
    """Whether a service, a task that has not ended, or a node has it, or a task goes by it."""
    query = by.address(network_id, address)
    return (
        tx.tasks.has(query)
        or tx.services.has(query)
        or tx.nodes.has(query)
        or tx.tasks.has(by.referenced_vip(network_id, address))
    )


def check_requested(tx: ReadTx, network: api.Network, wish: str) -> str:
    """That very address, where it is free; raises NoAddressError."""
    name, text = network.spec.annotations.name, wish.partition("/")[0]
    address = addresses.parse(text)
    for room in network_addresses.ranges(network):
        if not isinstance(address, IPv4Address) or address not in room.subnet:
            continue
        outside = (int(room.subnet[0]), int(room.subnet[-1]), *room.kept)
        if int(address) in outside or is_in_use(tx, network.id, str(address)):
            raise NoAddressError(f"address {text} of network {name} is taken")
        return f"{address}/{room.subnet.prefixlen}"
    raise NoAddressError(f"{text} is no address of network {name}")


def check_capacity(tx: ReadTx, network: api.Network, node_id: str, requested: str = "") -> None:
    """Raises NoAddressError where a container on that node could not have one, or that one."""
    if requested:
        check_requested(tx, network, requested)
    node = tx.nodes.get(node_id)
    is_on = node is not None and any(one.network.id == network.id for one in node.attachments)
    if count_used(tx, network.id) + (not is_on) >= network_addresses.size(network):
        raise exhausted_error(network, kept=not is_on)


def exhausted_error(network: api.Network, *, kept: bool = False) -> NoAddressError:
    """What to tell of a full network; a last address may be `kept` for a node."""
    return NoAddressError(
        f"network {network.spec.annotations.name} has no free address"
        f" ({network_addresses.size(network) - kept} taken): stop something on it, or make a"
        " larger network"
    )


def _free(tx: ReadTx, network: api.Network, search: _Search) -> Iterator[_Free]:
    yield from _ahead(tx, network, search)
    for address in search.returned:
        for room in network_addresses.ranges(network):
            number = IPv4Address(address)
            if int(number) in room.numbers and not is_in_use(tx, network.id, address):
                yield _Free(number, room.subnet.prefixlen)
    if search.place and count_used(tx, network.id) < network_addresses.size(network):
        # It was given in a change that came to nothing.
        search.place = 0
        search.returned.clear()
        yield from _ahead(tx, network, search)


def _ahead(tx: ReadTx, network: api.Network, search: _Search) -> Iterator[_Free]:
    """Those that the search has not come to, but for those that were given back."""
    place = 0
    for room in network_addresses.ranges(network):
        ahead = room.numbers[max(0, search.place - place) :]
        for index, number in enumerate(ahead, place + len(room.numbers) - len(ahead) + 1):
            address = IPv4Address(number)
            if number in room.kept or str(address) in search.returned:
                continue
            if not is_in_use(tx, network.id, str(address)):
                yield _Free(address, room.subnet.prefixlen, index)
        place += len(room.numbers)
