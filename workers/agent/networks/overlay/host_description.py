"""Describe the host's own networks to the managers."""

from collections.abc import Iterator
from ipaddress import IPv4Network, collapse_addresses
from typing import Final

from swarmd.api import networks
from swarmd.errors import SwarmError
from workers.agent.networks.overlay.observed import HostState

_MAX_ROUTES: Final = 64
_ROUTE_PREFIX_LENGTHS: Final = (24, 20, 16, 12, 8)


def plugins(state: HostState) -> Iterator[tuple[str, str]]:
    """Yield the type and name of the entries for the node description."""
    for subnet in sorted(state.subnets()):
        yield networks.HOST_SUBNET, str(subnet)
    for route in _summarize_routes(state):
        yield networks.HOST_ROUTE, str(route)
    for address in sorted({*state.name_servers, *state.gateways}):
        yield networks.HOST_ROUTE, f"{address}/32"
    for block in _private_blocks(state):
        yield networks.HOST_BLOCK, str(block)
    sources = {
        source
        for device in state.host_devices()
        for source in (*device.ip_addresses, *device.temporary_prefixes)
        if not source.startswith("127.")
    }
    for source in sorted(sources):
        yield networks.HOST_ADDRESS, source


def _private_blocks(state: HostState) -> list[IPv4Network]:
    """Return the private blocks in which the default route may lead to further subnets.

    A bridge without a gateway, such as docker0, leads only to this host's containers or VMs.
    """
    subnets = state.subnets()
    local = [
        subnet
        for subnet, name in subnets.items()
        if state.devices[name].kind == "bridge" and name not in state.gateways.values()
    ]
    known = [*subnets, *map(IPv4Network, (*state.name_servers, *state.gateways))]
    outside = [subnet for subnet in known if not any(map(subnet.subnet_of, local))]
    return [block for block in networks.PRIVATE_BLOCKS if any(map(block.overlaps, outside))]


def _summarize_routes(state: HostState) -> list[IPv4Network]:
    """Widen and merge the routes, so that the description is small and rarely changes."""
    routes = list(state.routes.keys() - state.subnets().keys())
    for length in _ROUTE_PREFIX_LENGTHS:
        widened = (route.supernet(new_prefix=min(length, route.prefixlen)) for route in routes)
        routes = sorted(set(widened))
        # Merging loses the routes inside a wider one, which a configured pool must still avoid.
        if len(routes) > _MAX_ROUTES:
            routes = list(collapse_addresses(routes))
        if len(routes) <= _MAX_ROUTES:
            break
    return routes


def resolve_data_path(value: str, state: HostState) -> str:
    """Return the address for --data-path-addr, preferring IPv4. Raises SwarmError."""
    for device in state.host_devices():
        if value in device.ip_addresses:
            return value
        if value == device.name and device.ip_addresses:
            return device.ip_addresses[0]
    raise SwarmError(
        f"--data-path-addr {value} is not an address of this host or an interface that has one"
    )
