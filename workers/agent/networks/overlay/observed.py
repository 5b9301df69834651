"""What is on this host, as `ip -json` and `bridge -json` tell it (pure)."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Interface, IPv4Network
from typing import Any, Final

from swarmd.api import addresses

_MARK: Final = "swarmd"
_EVERYONE: Final = "00:00:00:00:00:00"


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
    """Of IPv4, with their prefixes, in the kernel's order."""
    vxlan: tuple[int, int] = (0, 0)
    """Id and port of a VXLAN device."""
    underlay: str = ""
    """The only device by which a VXLAN device sends, where it has one."""
    link_local: Sequence[str] = ()
    """Its addresses of IPv6 that lead no further."""


@dataclass(frozen=True, slots=True)
class HostState:
    """All devices of the host by name, and where our VXLAN devices lead."""

    devices: Mapping[str, Device] = field(default_factory=dict)
    peers: Mapping[str, frozenset[str]] = field(default_factory=dict)
    learned: Mapping[str, frozenset[tuple[str, str]]] = field(default_factory=dict)
    """By VXLAN device: MACs, and where the last packet of each came from."""

    def owned_devices(self, node_id: str) -> dict[str, str]:
        """The devices that this node made, each with the id of its network."""
        mark = alias(node_id, "")
        return {
            one.name: one.alias.removeprefix(mark)
            for one in self.devices.values()
            if one.alias.startswith(mark)
        }

    def ports(self, bridge: str) -> list[str]:
        """The devices in that bridge."""
        return [one.name for one in self.devices.values() if one.master == bridge]

    def subnets(self) -> dict[str, IPv4Network]:
        """The networks that the host is on by other devices than ours, by device."""
        return {
            one.name: IPv4Interface(address).network
            for one in self.devices.values()
            for address in one.addresses
            if one.name != "lo" and not one.alias.startswith(_MARK)
        }

    def underlay_mtu(self, host: str) -> int:
        """Of the device at whose address this node is reached; 0 where none has it."""
        for one in self.devices.values():
            if any(each.partition("/")[0] == host for each in one.addresses):
                return one.mtu
        return 0


def alias(node_id: str, network_id: str) -> str:
    """By which a device is known as ours, whoever made it."""
    return f"{_MARK}:{node_id}:{network_id}"


def parse_host_state(
    links: Iterable[Mapping[str, Any]], table: Iterable[Mapping[str, Any]]
) -> HostState:
    """From `ip -details -json address show` and `bridge -json fdb show`."""
    peers: dict[str, set[str]] = {}
    learned: dict[str, set[tuple[str, str]]] = {}
    for entry in table:
        name, mac, at = (entry.get(key, "") for key in ("ifname", "mac", "dst"))
        if not addresses.parse(at):
            continue
        if mac == _EVERYONE:
            peers.setdefault(name, set()).add(at)
        else:
            learned.setdefault(name, set()).add((mac, at))
    devices = (_device(one) for one in links if one)
    return HostState(
        devices={one.name: one for one in devices},
        peers={name: frozenset(found) for name, found in peers.items()},
        learned={name: frozenset(found) for name, found in learned.items()},
    )


def _device(link: Mapping[str, Any]) -> Device:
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
            f"{one['local']}/{one['prefixlen']}"
            for one in link.get("addr_info", ())
            if one.get("family") == "inet"
        ],
        vxlan=(data.get("id", 0), data.get("port", 0)) if is_vxlan else (0, 0),
        underlay=data.get("link", "") if is_vxlan else "",
        link_local=[
            one["local"]
            for one in link.get("addr_info", ())
            if (one.get("family"), one.get("scope")) == ("inet6", "link")
        ],
    )
