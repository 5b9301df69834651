"""Compute the `ip` and `bridge` commands that bring a network to its desired state.

Plans are derived from the observed state, so if one is interrupted, the next one completes the
work.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Final

from swarmd.errors import SwarmError
from swarmd.system.network import host_network
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.desired import HostNetwork
from workers.agent.networks.overlay.observed import Device, HostState, alias

OVERHEAD: Final = 50
"""The bytes that VXLAN over IPv4 adds to each packet."""
_IPV6_OVERHEAD: Final = 20  # compared to IPv4
_OVERHEAD_IN_TUNNEL: Final = OVERHEAD + _IPV6_OVERHEAD
_BLOCK: Final = 16  # WireGuard pads packets to a multiple of this size
_MIN_IPV6_MTU: Final = 1280
_ETHERNET_MTU: Final = 1500
_JUMBO_MTU: Final = 9216
_MOVE: Final = "run `swarmd doctor` on this node for the commands that move the network"
_MISSING: Final = Device("")


@dataclass(frozen=True, slots=True)
class Plan:
    """The commands for one network, in execution order. Empty if the network is up to date."""

    links: tuple[str, ...] = ()
    """Commands for `ip -batch`."""
    stale: tuple[str, ...] = ()
    """Commands for `bridge -batch` that delete learned entries, which may already have expired."""
    peers: tuple[str, ...] = ()
    """Commands for `bridge -batch` that add and remove peers."""
    missing: tuple[str, ...] = ()
    """Descriptions of the missing devices and addresses, for logging."""
    announcements: tuple[str, ...] = ()
    """Addresses that are new on this host and need a gratuitous ARP."""


@dataclass(frozen=True, slots=True)
class _Vxlan:
    """The desired configuration of one of a network's VXLAN devices."""

    name: str
    peers: frozenset[str]
    source: str
    """The source address. With "" for IPv4 or "::" for IPv6, the route to the peer decides."""


class DeviceConflictError(SwarmError):
    """A device that this node does not own has the name or subnet that a network needs."""


def network_mtu(network: HostNetwork, underlay: int) -> int:
    """Return the MTU of a network. `underlay` is the host's MTU, or 0 if it is unknown."""
    underlay = _host_mtu(underlay) - (_IPV6_OVERHEAD if network.uses_ipv6 else 0)
    available = underlay - OVERHEAD
    if network.underlay:
        available = _tunnel_payload(underlay) - _OVERHEAD_IN_TUNNEL
    return min(network.mtu or available, available)


def tunnel_mtu(underlay: int) -> int:
    """Return the MTU of the WireGuard device, raised if necessary to the minimum for IPv6."""
    return max(_tunnel_payload(underlay), _MIN_IPV6_MTU)


def _tunnel_payload(underlay: int) -> int:
    """Return the largest packet that the tunnel can send without fragmentation."""
    return (_host_mtu(underlay) - wireguard.OVERHEAD) // _BLOCK * _BLOCK


def _host_mtu(underlay: int) -> int:
    """Assume Ethernet for an unknown or loopback MTU, as other nodes will not use loopback."""
    return underlay if 0 < underlay <= _JUMBO_MTU else _ETHERNET_MTU


def plan_network(
    network: HostNetwork,
    state: HostState,
    *,
    node_id: str,
    mtu: int,
    members: Collection[str] = (),
    source: str = "",
) -> Plan:
    """Plan the changes for one network. Raises DeviceConflictError.

    `members` are the devices that were last seen on the bridge. They are reattached if it was
    deleted. `source` is the address from which to send VXLAN packets, if one was chosen.
    """
    bridge = state.devices.get(network.bridge, _MISSING)
    vxlan = state.devices.get(network.vxlan_device, _MISSING)
    device_alias = alias(node_id, network.id)
    vxlan6 = state.devices.get(network.vxlan6_device, _MISSING)
    for device, kind in ((bridge, "bridge"), (vxlan, "vxlan"), (vxlan6, "vxlan")):
        is_owned = not device.alias or device.alias.startswith(alias(node_id, ""))
        if device is not _MISSING and not (device.kind == kind and is_owned):
            raise DeviceConflictError(
                f"device {device.name} exists but does not belong to this node: remove it"
            )
    if bridge is _MISSING:
        _check_subnet(network, state)
    links = [
        *_bridge_commands(network, bridge, device_alias, mtu),
        *_address_commands(network, bridge),
    ]
    stale: list[str] = []
    peers: list[str] = []
    for wanted in _vxlan_devices(network, node_id, source):
        current = state.devices.get(wanted.name, _MISSING)
        links += _vxlan_commands(network, wanted, current, device_alias, mtu)
        is_kept = _vxlan_matches(network, wanted, current)
        current_peers = frozenset(state.peers.get(wanted.name, ()) if is_kept else ())
        stale += _stale_commands(network, wanted.name, current_peers - wanted.peers, state)
        peers += _peer_commands(network, wanted, current_peers)
    if vxlan6 is not _MISSING and not network.uses_ipv6:
        links.append(f"link del dev {vxlan6.name}")
    detached = [
        name for name in members if name in state.devices and not state.devices[name].master
    ]
    links += [f"link set dev {name} master {network.bridge}" for name in detached]
    return Plan(
        links=tuple(links),
        stale=tuple(stale),
        peers=tuple(peers),
        missing=tuple(_missing_parts(network, bridge, vxlan)),
        announcements=tuple(
            sorted(
                {str(network.node_address.ip), *network.task_addresses}
                - _strip_prefixes(bridge.addresses)
            )
        ),
    )


def _check_subnet(network: HostNetwork, state: HostState) -> None:
    """Reject a subnet that would shadow the route to one of the host's own networks."""
    subnet = network.node_address.network
    for host_subnet, device in state.subnets().items():
        if host_subnet.overlaps(subnet):
            raise DeviceConflictError(
                f"subnet {subnet} overlaps host subnet {host_subnet} on {device}:"
                " recreate the network with a different --subnet"
            )


def check_routes(network: HostNetwork, state: HostState) -> None:
    """Raise DeviceConflictError if creating the network would hide a name server or route."""
    if network.has_chosen_subnet or network.bridge in state.devices:
        return
    _check_subnet(network, state)
    subnet = network.node_address.network
    hidden = host_network.find_hidden(subnet, state.name_servers, state.gateways) + [
        f"route to {route} on {device}"
        for route, device in state.routes.items()
        if route.overlaps(subnet)
    ]
    if hidden:
        raise DeviceConflictError(f"subnet {subnet} overlaps the host's {hidden[0]}: {_MOVE}")


def preferred_subnets(networks: Iterable[HostNetwork], state: HostState) -> list[IPv4Network]:
    """Return the subnets that may override other routing tables without hiding anything."""
    return [
        subnet
        for subnet in (network.node_address.network for network in networks)
        if not host_network.find_hidden(subnet, state.name_servers, state.gateways)
        and not any(route.subnet_of(subnet) for route in state.routes)
    ]


def unreachable_peers(network: HostNetwork, state: HostState) -> list[str]:
    """Return the peers that use an IP version for which this host has no address."""
    if network.underlay or not network.uses_ipv6:
        return []
    devices = (device for device in state.host_devices() if device.name not in ("lo", "docker0"))
    versions = {":" in address for device in devices for address in device.ip_addresses}
    return sorted(peer for peer in network.peers if (":" in peer) not in versions)


def plan_removal(state: HostState, node_id: str, network_ids: Collection[str]) -> list[str]:
    """Return commands that delete this node's devices, except those of `network_ids`."""
    unused = {
        name: network_id
        for name, network_id in state.owned_devices(node_id).items()
        if network_id not in network_ids
    }
    # Delete the WireGuard device last, because that also deletes the VXLAN devices bound to it.
    names = sorted(unused, key=lambda name: unused[name] == wireguard.DEVICE_ID)
    return [f"link del dev {name}" for name in names]


def bridge_members(
    state: HostState, networks: Iterable[HostNetwork]
) -> Mapping[str, frozenset[str]]:
    """Return the devices attached to each bridge, excluding its VXLAN devices."""
    return {
        network.bridge: frozenset(state.ports(network.bridge))
        - {network.vxlan_device, network.vxlan6_device}
        for network in networks
        if network.bridge in state.devices
    }


def _bridge_commands(
    network: HostNetwork, bridge: Device, device_alias: str, mtu: int
) -> Iterator[str]:
    name = network.bridge
    if bridge is _MISSING:
        yield f"link add name {name} type bridge"
    if bridge.alias != device_alias:
        yield f"link set dev {name} alias {device_alias}"
    if bridge.mac != network.mac:
        yield f"link set dev {name} address {network.mac}"
    if bridge.mtu != mtu:
        yield f"link set dev {name} mtu {mtu}"
    if not bridge.is_up:
        yield f"link set dev {name} up"


def _address_commands(network: HostNetwork, bridge: Device) -> Iterator[str]:
    """Yield address changes. Docker Engine expects the node's address first when it restarts."""
    desired = [
        str(network.node_address),
        *(f"{address}/32" for address in sorted(network.task_addresses)),
    ]
    current = list(bridge.addresses)
    if current and current[0] != desired[0]:
        unchanged: list[str] = []
    else:
        unchanged = [address for address in current if address in desired]
    for address in current:
        if address not in unchanged:
            yield f"address del {address} dev {network.bridge}"
    for address in desired:
        if address not in unchanged:
            yield f"address add {address} dev {network.bridge}"


def _vxlan_devices(network: HostNetwork, node_id: str, source: str) -> Iterator[_Vxlan]:
    if network.underlay:
        yield _Vxlan(network.vxlan_device, network.peers, wireguard.address(node_id))
        return
    ipv6_peers = frozenset(peer for peer in network.peers if ":" in peer)
    yield _Vxlan(network.vxlan_device, network.peers - ipv6_peers, "" if ":" in source else source)
    if network.uses_ipv6:
        yield _Vxlan(network.vxlan6_device, ipv6_peers, source if ":" in source else "::")


def _vxlan_matches(network: HostNetwork, wanted: _Vxlan, vxlan: Device) -> bool:
    if (*vxlan.vxlan, vxlan.underlay) != (network.vxlan_id, network.port, network.underlay):
        return False
    return bool(network.underlay) or (vxlan.source or "::") == (wanted.source or "::")


def _vxlan_commands(
    network: HostNetwork, wanted: _Vxlan, vxlan: Device, device_alias: str, mtu: int
) -> Iterator[str]:
    name = wanted.name
    binding = f" local {wanted.source}" if wanted.source else ""
    binding += f" dev {network.underlay}" if network.underlay else ""
    current = vxlan
    if not _vxlan_matches(network, wanted, vxlan):
        if vxlan is not _MISSING:
            yield f"link del dev {name}"
        options = f"id {network.vxlan_id} dstport {network.port}{binding}"
        yield f"link add name {name} type vxlan {options}"
        current = _MISSING
    if current.alias != device_alias:
        yield f"link set dev {name} alias {device_alias}"
    if current.mtu != mtu:
        yield f"link set dev {name} mtu {mtu}"
    if current.master != network.bridge:
        yield f"link set dev {name} master {network.bridge}"
    if network.uses_ipv6 and not current.is_isolated:
        # Otherwise broadcasts would loop between the IPv4 and the IPv6 device.
        yield f"link set dev {name} type bridge_slave isolated on"
    if not (current.is_up or network.is_alone):  # this opens the UDP port
        yield f"link set dev {name} up"


def _peer_commands(
    network: HostNetwork, wanted: _Vxlan, current_peers: frozenset[str]
) -> Iterator[str]:
    flood_entry = f"00:00:00:00:00:00 dev {wanted.name}"
    binding = f" via {network.underlay}" if network.underlay else ""
    for peer in sorted(current_peers - wanted.peers):
        yield f"fdb del {flood_entry} dst {peer}{binding}"
    for peer in sorted(wanted.peers - current_peers):
        yield f"fdb append {flood_entry} dst {peer}{binding}"


def _stale_commands(
    network: HostNetwork, device: str, removed_peers: frozenset[str], state: HostState
) -> Iterator[str]:
    """Yield deletions of the entries learned from removed peers, which take minutes to expire."""
    binding = f" via {network.underlay}" if network.underlay else ""
    for mac, peer in sorted(state.learned.get(device, ())):
        if peer in removed_peers:
            yield f"fdb del {mac} dev {device} dst {peer}{binding}"


def _missing_parts(network: HostNetwork, bridge: Device, vxlan: Device) -> Iterator[str]:
    if bridge is _MISSING:
        yield f"bridge {network.bridge}"
    elif str(network.node_address) not in bridge.addresses:
        yield f"address {network.node_address}"
    if vxlan is _MISSING:
        yield f"VXLAN device {network.vxlan_device}"


def _strip_prefixes(addresses: Iterable[str]) -> set[str]:
    return {address.partition("/")[0] for address in addresses}
