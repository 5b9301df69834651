"""Virtual IPs on swarmd's overlay networks."""

from swarmd import api
from swarmd.api import networks
from swarmd.rules.networking import network_addresses
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.ipam import address_pool
from workers.manager.common.ipam.address_pool import AddressPool


def allocate(tx: ReadTx, network: api.Network, pool: AddressPool) -> api.Endpoint.VirtualIP:
    """Return the endpoint entry for a network that a service joins. Raises NoAddressError."""
    vip = api.Endpoint.VirtualIP(network_id=network.id)
    if networks.gives_virtual_addresses(network):
        vip.addr = pool.allocate(tx, network)
    elif _is_native(network):
        vip.native_addr = pool.allocate(tx, network)
    return vip


def needs_repair(tx: ReadTx, service: api.Service) -> bool:
    """Return whether a virtual IP is missing, as after a change of subnet, or is not its own."""
    return any(_broken_network(tx, vip) for vip in service.endpoint.virtual_ips)


def repair(tx: WriteTx, service_id: str, pool: AddressPool) -> None:
    """Allocate the missing virtual IPs of an existing service.

    The last addresses of a network are left for tasks, which could not be restarted otherwise.
    Until there is room, the service's name resolves to its tasks.
    """
    service = tx.services.copy(service_id)
    for vip in service.endpoint.virtual_ips:
        if network := _broken_network(tx, vip):
            limit = address_pool.NEARLY_FULL * network_addresses.size(network)
            has_room = address_pool.count_used(tx, network.id) + 1 <= limit
            vip.native_addr = pool.allocate(tx, network) if has_room else ""
    if service != tx.services.get(service_id):
        tx.services.update(service)


def _broken_network(tx: ReadTx, vip: api.Endpoint.VirtualIP) -> api.Network | None:
    """Return the entry's network if the entry needs a new address."""
    network = tx.networks.get(vip.network_id)
    if network is None or not _is_native(network):
        return None
    holders = by.address(network.id, vip.native_addr)
    is_valid = vip.native_addr and not (tx.tasks.has(holders) or tx.nodes.has(holders))
    return None if is_valid else network


def _is_native(network: api.Network) -> bool:
    return networks.spans_nodes(network) and networks.driver(network) == networks.NODES
