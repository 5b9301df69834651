"""The host's network state, parsed from the output of `ip -json` and `bridge -json`."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface
from typing import Any, Final

from swarmd.rules.networking import addresses
from swarmd.system.network import host_network

_ALIAS_PREFIX: Final = "swarmd"
_FLOOD_MAC: Final = "00:00:00:00:00:00"


@dataclass(frozen=True, slots=True)
class Device:
    """One network device."""

    name: str
    kind: str = ""
    alias: str = ""
    mac: str = ""
    mtu: int = 0
    is_up: bool = False
    master: str = ""
    addresses: Sequence[str] = ()
    """IPv4 addresses in CIDR notation, in the kernel's order."""
    vxlan: tuple[int, int] = (0, 0)
    """The VXLAN ID and UDP port of a VXLAN device."""
    underlay: str = ""
    """The device that a VXLAN device is bound to, if any."""
    link_local: Sequence[str] = ()
    """IPv6 link-local addresses."""
    ipv6: Sequence[str] = ()
    """Stable global IPv6 addresses."""
    temporary_prefixes: Sequence[str] = ()
    """The subnets of IPv6 privacy addresses, which change regularly."""
    source: str = ""
    """The source address of a VXLAN device, if it has a fixed one."""
    is_isolated: bool = False
    """Whether this is a bridge port that does not forward to other isolated ports."""

    @property
    def ip_addresses(self) -> list[str]:
        """The IPv4 addresses and then the stable IPv6 addresses, without prefix lengths."""
        return [*(address.partition("/")[0] for address in self.addresses), *self.ipv6]

    @property
    def is_overlay(self) -> bool:
        return self.alias.startswith(_ALIAS_PREFIX) or bool(
            host_network.OVERLAY_BRIDGE.fullmatch(self.name)
        )


@dataclass(frozen=True, slots=True)
class HostState:
    """The host's devices and the peers of its VXLAN devices, by device name."""

    devices: Mapping[str, Device] = field(default_factory=dict)
    peers: Mapping[str, frozenset[str]] = field(default_factory=dict)
    learned: Mapping[str, frozenset[tuple[str, str]]] = field(default_factory=dict)
    """The learned forwarding entries of each VXLAN device, as (MAC address, peer) pairs."""
    routes: Mapping[IPv4Network, str] = field(default_factory=dict)
    """The device of each range that the host routes, without default routes and swarmd's own."""
    gateways: Mapping[IPv4Address, str] = field(default_factory=dict)
    """The device of each gateway in the host's routes."""
    name_servers: frozenset[IPv4Address] = frozenset()

    def owned_devices(self, node_id: str) -> dict[str, str]:
        """Map the name of each device that a node created to the ID of its network."""
        prefix = alias(node_id, "")
        return {
            device.name: device.alias.removeprefix(prefix)
            for device in self.devices.values()
            if device.alias.startswith(prefix)
        }

    def ports(self, bridge: str) -> list[str]:
        """Return the names of the devices attached to a bridge."""
        return [device.name for device in self.devices.values() if device.master == bridge]

    def host_devices(self) -> list[Device]:
        """Return the devices that swarmd does not manage."""
        return [device for device in self.devices.values() if not device.is_overlay]

    def subnets(self) -> dict[IPv4Network, str]:
        """Map each subnet of the host's own devices to the name of its device."""
        return {
            IPv4Interface(address).network: device.name
            for device in self.host_devices()
            for address in device.addresses
            if device.name != "lo"
        }

    def underlay_mtu(self, host: str) -> int:
        """Return the MTU of the device that has the address `host`, or 0 if there is none."""
        for device in self.devices.values():
            if host in device.ip_addresses:
                return device.mtu
        return 0


def alias(node_id: str, network_id: str) -> str:
    """Return the interface alias that marks a device as belonging to a node and network."""
    return f"{_ALIAS_PREFIX}:{node_id}:{network_id}"


def parse_host_state(
    links: Iterable[Mapping[str, Any]],
    fdb: Iterable[Mapping[str, Any]],
    routes: Sequence[Mapping[str, Any]] = (),
    name_servers: frozenset[IPv4Address] = frozenset(),
) -> HostState:
    """Parse the JSON output of `ip -details address`, `bridge fdb` and `ip -4 route`."""
    peers: dict[str, set[str]] = {}
    learned: dict[str, set[tuple[str, str]]] = {}
    for entry in fdb:
        name, mac, destination = (entry.get(key, "") for key in ("ifname", "mac", "dst"))
        if not addresses.parse(destination):
            continue
        if mac == _FLOOD_MAC:
            peers.setdefault(name, set()).add(destination)
        else:
            learned.setdefault(name, set()).add((mac, destination))
    devices = [_parse_device(link) for link in links if link]
    overlay_devices = {device.name for device in devices if device.is_overlay}
    return HostState(
        devices={device.name: device for device in devices},
        peers={name: frozenset(entries) for name, entries in peers.items()},
        learned={name: frozenset(entries) for name, entries in learned.items()},
        routes=host_network.routed_ranges(routes, overlay_devices),
        gateways=host_network.gateways(routes, overlay_devices),
        name_servers=name_servers,
    )


def _parse_device(link: Mapping[str, Any]) -> Device:
    info = link.get("linkinfo") or {}
    data = info.get("info_data") or {}
    is_vxlan = info.get("info_kind") == "vxlan"
    ipv6 = [
        address
        for address in link.get("addr_info", ())
        if (address.get("family"), address.get("scope")) == ("inet6", "global")
    ]
    return Device(
        name=link["ifname"],
        kind=info.get("info_kind", ""),
        alias=link.get("ifalias", ""),
        mac=link.get("address", ""),
        mtu=link.get("mtu", 0),
        is_up="UP" in link.get("flags", ()),
        master=link.get("master", ""),
        addresses=[
            f"{address['local']}/{address['prefixlen']}"
            for address in link.get("addr_info", ())
            if address.get("family") == "inet"
        ],
        vxlan=(data.get("id", 0), data.get("port", 0)) if is_vxlan else (0, 0),
        underlay=data.get("link", "") if is_vxlan else "",
        source=data.get("local", data.get("local6", "")) if is_vxlan else "",
        is_isolated=bool((info.get("info_slave_data") or {}).get("isolated")),
        ipv6=[address["local"] for address in ipv6 if not address.get("temporary")],
        temporary_prefixes=[
            str(IPv6Interface((address["local"], address["prefixlen"])).network)
            for address in ipv6
            if address.get("temporary")
        ],
        link_local=[
            address["local"]
            for address in link.get("addr_info", ())
            if (address.get("family"), address.get("scope")) == ("inet6", "link")
        ],
    )
