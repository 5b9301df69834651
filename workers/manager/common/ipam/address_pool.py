"""Allocation of IP addresses within a network.

The store's address index is the source of truth for which addresses are in use. It includes writes
made earlier in the same transaction, so no leader can allocate an address twice.

The pool only remembers where to search next, which keeps allocation time independent of network
size. It returns unvisited addresses in order, then released addresses, oldest first, because Docker
Engines free them after a short delay. A new leader starts without this state.
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import networks
from swarmd.common.logs import fields, get_logger
from swarmd.errors import ResourceExhaustedError
from swarmd.rules.networking import addresses, network_addresses
from swarmd.store import ReadTx, WriteTx, by

log = get_logger(__name__)
NEARLY_FULL: Final = 0.8
"""The fraction of used addresses at which a warning is logged."""


class NoAddressError(ResourceExhaustedError):
    """The requested address is unavailable, or no address, subnet or VXLAN ID is free."""


class _Candidate(NamedTuple):
    address: IPv4Address
    prefix: int
    position: int = 0  # where the search resumes; 0 for a released address


@dataclass(slots=True)
class _Search:
    """The search state for one network."""

    position: int = 0
    """The number of addresses scanned so far."""
    released: dict[str, None] = field(default_factory=dict)
    """Released addresses, oldest first."""


class AddressPool:
    """The address allocator, shared by all components that write addresses to the store."""

    def __init__(self) -> None:
        self._searches: dict[str, _Search] = {}
        self.full: set[str] = set()
        """The IDs of networks that had no free address at the last attempt."""
        self._warned: set[str] = set()
        """The IDs of networks for which the "nearly full" warning was logged."""

    def reset(self) -> None:
        """Discard the search state, because release events may have been missed."""
        self._searches.clear()
        self.full.clear()
        self._warned.clear()

    def allocate(
        self, tx: ReadTx, network: api.Network, requested: str = "", *, leave_one: bool = False
    ) -> str:
        """Return a free address in CIDR notation, or raise NoAddressError.

        If `leave_one` is set, the last free address is never returned.
        """
        if requested:
            return check_requested(tx, network, requested)
        if network.id not in self.full:
            search = self._searches.setdefault(network.id, _Search())
            free = _find_free(tx, network, search)
            candidate = next(free, None)
            if candidate is None:
                self.full.add(network.id)
            elif not leave_one or any(other.address != candidate.address for other in free):
                self._warn_if_nearly_full(tx, network)
                search.position = candidate.position or search.position
                search.released.pop(str(candidate.address), None)
                return f"{candidate.address}/{candidate.prefix}"
        raise exhausted_error(network, reserved_for_node=leave_one)

    def _warn_if_nearly_full(self, tx: ReadTx, network: api.Network) -> None:
        """Log one warning while there is still time to create a larger network."""
        used, size = count_used(tx, network.id), network_addresses.size(network)
        if used < NEARLY_FULL * size:
            self._warned.discard(network.id)
        elif network.id not in self._warned:
            self._warned.add(network.id)
            details = fields(network=network.spec.annotations.name, taken=used, addresses=size)
            log.warning(
                "network is nearly full: create a larger one for new services", extra=details
            )

    def release(self, keys: Iterable[str]) -> None:
        """Mark addresses as released. They are reused only when no other address is free."""
        for network_id, address in map(network_addresses.parts, keys):
            self.full.discard(network_id)
            released = self._searches.setdefault(network_id, _Search()).released
            released.pop(address, None)
            released[address] = None

    def recheck_full(self, tx: ReadTx) -> None:
        """Unmark full networks that have free addresses, for example after a failed commit."""
        for network_id in list(self.full):
            network = tx.networks.get(network_id)
            if network is None or count_used(tx, network_id) < network_addresses.size(network):
                self.full.discard(network_id)

    def retain(self, network_ids: Container[str]) -> None:
        """Discard the search state of all networks except the given ones."""
        for network_id in [
            network_id for network_id in self._searches if network_id not in network_ids
        ]:
            del self._searches[network_id]

    def attach(self, tx: WriteTx, node_id: str, required: Iterable[api.Network]) -> None:
        """Allocate an address for the node on each of the given overlay networks.

        Docker Engine waits for this address before it starts a task on the network. Raises
        NoAddressError.
        """
        node = tx.nodes.get(node_id)
        if node is None:
            return

        def is_current(network: api.Network) -> bool:
            return not networks.has_moved(network, tx.networks.get(network.id))

        attached = {item.network.id for item in node.attachments if is_current(item.network)}
        missing = {
            network.id: network
            for network in required
            if networks.spans_nodes(network) and network.id not in attached and is_current(network)
        }
        if not missing:
            return
        changed = tx.nodes.copy(node_id)
        del changed.attachments[:]
        changed.attachments.extend(
            item for item in node.attachments if item.network.id not in missing
        )
        for network in missing.values():
            changed.attachments.add(network=network, addresses=[self.allocate(tx, network)])
        tx.nodes.update(changed)


def count_used(tx: ReadTx, network_id: str) -> int:
    """Count the committed addresses of services, tasks and nodes on a network."""
    return sum(table.count_addresses(network_id) for table in (tx.services, tx.tasks, tx.nodes))


def is_in_use(tx: ReadTx, network_id: str, address: str) -> bool:
    """Return whether a service, node or live task holds the address, or a task refers to it."""
    query = by.address(network_id, address)
    return (
        tx.tasks.has(query)
        or tx.services.has(query)
        or tx.nodes.has(query)
        or tx.tasks.has(by.referenced_vip(network_id, address))
    )


def check_requested(tx: ReadTx, network: api.Network, requested: str) -> str:
    """Return the requested address in CIDR notation, or raise NoAddressError if unavailable."""
    name, text = network.spec.annotations.name, requested.partition("/")[0]
    address = addresses.parse(text)
    for block in network_addresses.ranges(network):
        if not isinstance(address, IPv4Address) or address not in block.subnet:
            continue
        reserved = (int(block.subnet[0]), int(block.subnet[-1]), *block.kept)
        if int(address) in reserved or is_in_use(tx, network.id, str(address)):
            raise NoAddressError(f"address {text} of network {name} is already in use")
        return f"{address}/{block.subnet.prefixlen}"
    raise NoAddressError(f"{text} is not an address of network {name}")


def check_capacity(tx: ReadTx, network: api.Network, node_id: str, requested: str = "") -> None:
    """Raise NoAddressError if a container on the node could not get its address."""
    if requested:
        check_requested(tx, network, requested)
    node = tx.nodes.get(node_id)
    is_attached = node is not None and any(
        attachment.network.id == network.id for attachment in node.attachments
    )
    if count_used(tx, network.id) + (not is_attached) >= network_addresses.size(network):
        raise exhausted_error(network, reserved_for_node=not is_attached)


def exhausted_error(network: api.Network, *, reserved_for_node: bool = False) -> NoAddressError:
    """Return the error for a full network, whose last address may be reserved for a node."""
    return NoAddressError(
        f"network {network.spec.annotations.name} has no free address"
        f" ({network_addresses.size(network) - reserved_for_node} in use): stop some tasks or"
        " create a larger network"
    )


def _find_free(tx: ReadTx, network: api.Network, search: _Search) -> Iterator[_Candidate]:
    yield from _scan(tx, network, search)
    for address in search.released:
        for block in network_addresses.ranges(network):
            number = IPv4Address(address)
            if int(number) in block.numbers and not is_in_use(tx, network.id, address):
                yield _Candidate(number, block.subnet.prefixlen)
    if search.position and count_used(tx, network.id) < network_addresses.size(network):
        # An allocated address was never committed. Scan again from the start to find it.
        search.position = 0
        search.released.clear()
        yield from _scan(tx, network, search)


def _scan(tx: ReadTx, network: api.Network, search: _Search) -> Iterator[_Candidate]:
    """Yield free addresses from the current position onward, skipping released ones."""
    offset = 0
    for block in network_addresses.ranges(network):
        remaining = block.numbers[max(0, search.position - offset) :]
        for index, number in enumerate(remaining, offset + len(block.numbers) - len(remaining) + 1):
            address = IPv4Address(number)
            if number in block.kept or str(address) in search.released:
                continue
            if not is_in_use(tx, network.id, str(address)):
                yield _Candidate(address, block.subnet.prefixlen, index)
        offset += len(block.numbers)
