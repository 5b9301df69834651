"""From what is there to what should be, as lines for `ip -batch` and `bridge -batch` (pure).

Each line can be run again: whatever stopped a plan half way, the next look makes another one.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from swarmd.errors import SwarmError
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.desired import HostNetwork
from workers.agent.networks.overlay.observed import Device, HostState, alias

OVERHEAD: Final = 50
"""Bytes of each packet that VXLAN takes for itself, over IPv4."""
_OVERHEAD_IN_TUNNEL: Final = OVERHEAD + 20  # over IPv6
_BLOCK: Final = 16  # WireGuard fills each packet up to a multiple
_LEAST_MTU: Final = 1280  # devices with less have no IPv6
_ETHERNET: Final = 1500
_JUMBO: Final = 9216
_NONE: Final = Device("")


@dataclass(frozen=True, slots=True)
class Plan:
    """What to run for one network; nothing where all is well."""

    links: tuple[str, ...] = ()
    """For `ip -batch`."""
    stale: tuple[str, ...] = ()
    """For `bridge -batch`, then; each may be done already."""
    peers: tuple[str, ...] = ()
    """For `bridge -batch`, then."""
    missing: tuple[str, ...] = ()
    """What was not there, in words."""
    announcements: tuple[str, ...] = ()
    """Addresses that are new here: neighbours may know them elsewhere."""


class DeviceConflictError(SwarmError):
    """A device of somebody else's has the name or the addresses of one of ours."""


def network_mtu(network: HostNetwork, underlay: int) -> int:
    """For its devices and containers, where the host's own device has `underlay`, or 0."""
    room = _packet(underlay) - OVERHEAD
    if network.underlay:
        room = _within(underlay) - _OVERHEAD_IN_TUNNEL
    return min(network.mtu or room, room)


def tunnel_mtu(underlay: int) -> int:
    """For the WireGuard device of encrypted networks; they send nothing larger than fits."""
    return max(_within(underlay), _LEAST_MTU)


def _within(underlay: int) -> int:
    """The largest packet that the tunnel can take without a second one outside."""
    return (_packet(underlay) - wireguard.OVERHEAD) // _BLOCK * _BLOCK


def _packet(underlay: int) -> int:
    """Loopback counts as Ethernet: other nodes, once there are any, come elsewhere."""
    return underlay if 0 < underlay <= _JUMBO else _ETHERNET


def plan_network(
    network: HostNetwork,
    found: HostState,
    *,
    node_id: str,
    mtu: int,
    members: Collection[str] = (),
) -> Plan:
    """`size` is the MTU, `members` are devices that were in its bridge before it was removed.

    Raises TakenError.
    """
    bridge = found.devices.get(network.bridge, _NONE)
    tunnel = found.devices.get(network.vxlan_device, _NONE)
    mark = alias(node_id, network.id)
    for one, kind in ((bridge, "bridge"), (tunnel, "vxlan")):
        is_ours = not one.alias or one.alias.startswith(alias(node_id, ""))
        if one is not _NONE and not (one.kind == kind and is_ours):
            raise DeviceConflictError(
                f"this host has a device {one.name} of somebody else: remove it"
            )
    if bridge is _NONE:
        _check_subnet(network, found)
    links = [*_bridge(network, bridge, mark, mtu), *_addresses(network, bridge)]
    links += _tunnel(network, tunnel, mark, mtu, wireguard.address(node_id))
    present = [one for one in members if one in found.devices and not found.devices[one].master]
    links += [f"link set dev {one} master {network.bridge}" for one in present]
    known = (
        found.peers.get(network.vxlan_device, frozenset())
        if _fits(network, tunnel)
        else frozenset()
    )
    return Plan(
        links=tuple(links),
        stale=tuple(_stale(network, known - network.peers, found)),
        peers=tuple(_peers(network, known)),
        missing=tuple(_lacked(network, bridge, tunnel)),
        announcements=tuple(
            sorted(
                {str(network.node_address.ip), *network.task_addresses} - _plain(bridge.addresses)
            )
        ),
    )


def _check_subnet(network: HostNetwork, found: HostState) -> None:
    """The host would lose the way to its own neighbours."""
    subnet = network.node_address.network
    for device, own in found.subnets().items():
        if own.overlaps(subnet):
            raise DeviceConflictError(
                f"it has {subnet}, and this host is on {own} by {device}: make the network anew"
                " with another --subnet"
            )


def plan_removal(found: HostState, node_id: str, network_ids: Collection[str]) -> list[str]:
    """Take down what this node made for other networks than these."""
    made = {k: v for k, v in found.owned_devices(node_id).items() if v not in network_ids}
    # VXLAN devices go with the tunnel below them: they come first.
    names = sorted(made, key=lambda name: made[name] == wireguard.DEVICE_ID)
    return [f"link del dev {name}" for name in names]


def bridge_members(
    found: HostState, networks: Iterable[HostNetwork]
) -> Mapping[str, frozenset[str]]:
    """Which devices are in each bridge, but for our own."""
    return {
        one.bridge: frozenset(found.ports(one.bridge)) - {one.vxlan_device}
        for one in networks
        if one.bridge in found.devices
    }


def _bridge(network: HostNetwork, bridge: Device, mark: str, size: int) -> Iterator[str]:
    name = network.bridge
    if bridge is _NONE:
        yield f"link add name {name} type bridge"
    if bridge.alias != mark:
        yield f"link set dev {name} alias {mark}"
    if bridge.mac != network.mac:
        yield f"link set dev {name} address {network.mac}"
    if bridge.mtu != size:
        yield f"link set dev {name} mtu {size}"
    if not bridge.is_up:
        yield f"link set dev {name} up"


def _addresses(network: HostNetwork, bridge: Device) -> Iterator[str]:
    """Its own comes first, as Docker Engines look for it there after a restart."""
    wanted = [str(network.node_address), *(f"{one}/32" for one in sorted(network.task_addresses))]
    there = list(bridge.addresses)
    if there and there[0] != wanted[0]:
        kept: list[str] = []
    else:
        kept = [one for one in there if one in wanted]
    for one in there:
        if one not in kept:
            yield f"address del {one} dev {network.bridge}"
    for one in wanted:
        if one not in kept:
            yield f"address add {one} dev {network.bridge}"


def _fits(network: HostNetwork, tunnel: Device) -> bool:
    now = (*tunnel.vxlan, tunnel.underlay)
    return now == (network.vxlan_id, network.port, network.underlay)


def _tunnel(
    network: HostNetwork, tunnel: Device, mark: str, size: int, inner: str
) -> Iterator[str]:
    """`inner` is this node's address in the tunnel of encrypted networks."""
    name = network.vxlan_device
    only = f" local {inner} dev {network.underlay}" if network.underlay else ""
    now = tunnel
    if not _fits(network, tunnel):
        if tunnel is not _NONE:
            yield f"link del dev {name}"
        yield f"link add name {name} type vxlan id {network.vxlan_id} dstport {network.port}{only}"
        now = _NONE
    if now.alias != mark:
        yield f"link set dev {name} alias {mark}"
    if now.mtu != size:
        yield f"link set dev {name} mtu {size}"
    if now.master != network.bridge:
        yield f"link set dev {name} master {network.bridge}"
    if not now.is_up:
        yield f"link set dev {name} up"


def _peers(network: HostNetwork, known: frozenset[str]) -> Iterator[str]:
    everyone = f"00:00:00:00:00:00 dev {network.vxlan_device}"
    only = f" via {network.underlay}" if network.underlay else ""
    for one in sorted(known - network.peers):
        yield f"fdb del {everyone} dst {one}{only}"
    for one in sorted(network.peers - known):
        yield f"fdb append {everyone} dst {one}{only}"


def _stale(network: HostNetwork, gone: frozenset[str], found: HostState) -> Iterator[str]:
    """The kernel goes on sending to where it last heard of a task, for minutes: also to an address
    that its node has left.
    """
    only = f" via {network.underlay}" if network.underlay else ""
    for mac, at in sorted(found.learned.get(network.vxlan_device, ())):
        if at in gone:
            yield f"fdb del {mac} dev {network.vxlan_device} dst {at}{only}"


def _lacked(network: HostNetwork, bridge: Device, tunnel: Device) -> Iterator[str]:
    if bridge is _NONE:
        yield f"bridge {network.bridge}"
    elif str(network.node_address) not in bridge.addresses:
        yield f"address {network.node_address}"
    if tunnel is _NONE:
        yield f"VXLAN device {network.vxlan_device}"


def _plain(found: Iterable[str]) -> set[str]:
    return {one.partition("/")[0] for one in found}
