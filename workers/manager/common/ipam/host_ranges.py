"""The address ranges that the nodes' hosts use, which automatic subnets avoid."""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv4Network, ip_network

from swarmd import api
from swarmd.api import networks
from swarmd.config import DEFAULT_POOL
from swarmd.rpc.sockets import split_host_port
from swarmd.rules.networking import addresses
from swarmd.store import ReadTx


def configured_pools(tx: ReadTx) -> list[IPv4Network]:
    """Return the pools from --default-addr-pool."""
    clusters = tx.clusters.find()
    return [IPv4Network(pool) for cluster in clusters for pool in cluster.defaultAddressPool]


def reported(tx: ReadTx, kind: str) -> set[IPv4Network]:
    """Return the ranges that the nodes advertise with a plugin type."""
    names = {name for node in tx.nodes.find() for name in networks.plugin_names(node, kind)}
    ranges = (ip_network(name, strict=False) for name in names)
    return {subnet for subnet in ranges if isinstance(subnet, IPv4Network)}


def routes_around_pools(tx: ReadTx) -> set[IPv4Network]:
    """Return the routes that contain a custom pool, which the administrator has set aside."""
    return {
        route
        for pool in set(configured_pools(tx)) - {DEFAULT_POOL}
        for route in reported(tx, networks.HOST_ROUTE)
        if pool != route and pool.subnet_of(route)
    }


def in_use(tx: ReadTx) -> set[IPv4Network]:
    """Return the addresses, subnets, routes, name servers and gateways of all nodes."""
    return {
        *reported(tx, networks.HOST_SUBNET),
        *(reported(tx, networks.HOST_ROUTE) - routes_around_pools(tx)),
        *(IPv4Network(address) for node in tx.nodes.find() for address in _addresses(node)),
    }


def private_blocks(nodes: Iterable[api.Node]) -> set[IPv4Network]:
    """Return the private blocks that the nodes are in.

    Docker Engines do not report their blocks, so node addresses count too.
    """
    names: set[str] = set()
    known: set[IPv4Address] = set()
    for node in nodes:
        names.update(networks.plugin_names(node, networks.HOST_BLOCK))
        known.update(_addresses(node))
    return {
        block
        for block in networks.PRIVATE_BLOCKS
        if str(block) in names or any(address in block for address in known)
    }


def _addresses(node: api.Node) -> Iterator[IPv4Address]:
    advertised = split_host_port(node.manager_status.addr)[0]
    for text in (node.status.addr, advertised, networks.data_path_address(node)):
        if isinstance(address := addresses.parse(text), IPv4Address):
            yield address
