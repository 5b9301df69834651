"""The host's network state, parsed from the output of `ip -json` and `bridge -json`."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Interface, IPv4Network
from typing import Any, Final

from swarmd.api import addresses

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


@dataclass(frozen=True, slots=True)
class HostState:
    """The host's devices and the peers of its VXLAN devices, by device name."""

    devices: Mapping[str, Device] = field(default_factory=dict)
    peers: Mapping[str, frozenset[str]] = field(default_factory=dict)
    learned: Mapping[str, frozenset[tuple[str, str]]] = field(default_factory=dict)
    """The learned forwarding entries of each VXLAN device, as (MAC address, peer) pairs."""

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

    def subnets(self) -> dict[str, IPv4Network]:
        """Return the subnets of the devices that swarmd does not manage, by device name."""
        return {
            device.name: IPv4Interface(address).network
            for device in self.devices.values()
            for address in device.addresses
            if device.name != "lo" and not device.alias.startswith(_ALIAS_PREFIX)
        }

    def underlay_mtu(self, host: str) -> int:
        """Return the MTU of the device that has the address `host`, or 0 if there is none."""
        for device in self.devices.values():
            if any(address.partition("/")[0] == host for address in device.addresses):
                return device.mtu
        return 0


def alias(node_id: str, network_id: str) -> str:
    """Return the interface alias that marks a device as belonging to a node and network."""
    return f"{_ALIAS_PREFIX}:{node_id}:{network_id}"


def parse_host_state(
    links: Iterable[Mapping[str, Any]], fdb: Iterable[Mapping[str, Any]]
) -> HostState:
    """Parse the output of `ip -details -json address show` and `bridge -json fdb show`."""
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
    devices = (_parse_device(link) for link in links if link)
    return HostState(
        devices={device.name: device for device in devices},
        peers={name: frozenset(entries) for name, entries in peers.items()},
        learned={name: frozenset(entries) for name, entries in learned.items()},
    )


def _parse_device(link: Mapping[str, Any]) -> Device:
    info = link.get("linkinfo") or {}
    data = info.get("info_data") or {}
    is_vxlan = info.get("info_kind") == "vxlan"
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
        link_local=[
            address["local"]
            for address in link.get("addr_info", ())
            if (address.get("family"), address.get("scope")) == ("inet6", "link")
        ],
    )
