"""The IPv4 destinations that a host depends on, which an overlay network must not hide."""

import contextlib
import re
from collections.abc import Container, Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any, Final

from swarmd.system.commands import parse_json, run

OVERLAY_BRIDGE: Final = re.compile(r"sw\d{4,}")
"""Docker Engine recreates these bridges without the alias that marks swarmd's devices."""
_MIN_ROUTE_PREFIX: Final = 8  # shorter ones act as default routes, such as a VPN's 0.0.0.0/1
_RESOLVER_FILES: Final = (
    "etc/resolv.conf",
    # The servers behind a local stub resolver.
    "run/systemd/resolve/resolv.conf",
    "run/NetworkManager/no-stub-resolv.conf",
    "run/dnsmasq/resolv.conf",
    # systemd-resolved's resolv.conf omits the servers that only some domains use.
    "run/systemd/resolve/netif/*",
    "run/systemd/netif/links/*",
)
_SERVER_LINE: Final = re.compile(r"^(?:[ \t]*nameserver[ \t]+\S+|(?:DNS|SERVERS)=.*)", re.MULTILINE)
_ADDRESS: Final = re.compile(r"\d+\.\d+\.\d+\.\d+")
Route = Mapping[str, Any]


def read_name_servers(root: Path = Path("/")) -> frozenset[IPv4Address]:
    """Return the host's name servers, except those on loopback addresses."""
    lines = []
    for pattern in _RESOLVER_FILES:
        with contextlib.suppress(OSError):
            for path in root.glob(pattern):
                lines += _SERVER_LINE.findall(path.read_text(errors="replace"))
    servers = set()
    for text in _ADDRESS.findall("\n".join(lines)):
        with contextlib.suppress(ValueError):
            servers.add(IPv4Address(text))
    return frozenset(ip for ip in servers if not (ip.is_loopback or ip.is_unspecified))


def read_routes() -> list[dict[str, Any]]:
    """Return the routes of all tables. Raises CommandError."""
    return parse_json(run("ip", "-4", "-json", "route", "show", "table", "all"))


def routed_ranges(
    routes: Iterable[Route], overlay_devices: Container[str] = ()
) -> dict[IPv4Network, str]:
    """Map each routed range to its device, without default routes and swarmd's own."""
    ranges = {}
    for route in routes:
        hops = _host_hops(route, overlay_devices)
        if hops and route["dst"] != "default":
            destination = IPv4Network(route["dst"], strict=False)
            if destination.prefixlen >= _MIN_ROUTE_PREFIX:
                ranges[destination] = hops[0].get("dev", "")
    return ranges


def gateways(
    routes: Iterable[Route], overlay_devices: Container[str] = ()
) -> dict[IPv4Address, str]:
    """Map each gateway to its device. An `onlink` gateway is outside the host's subnets."""
    return {
        IPv4Address(hop["gateway"]): hop.get("dev", "")
        for route in routes
        for hop in _host_hops(route, overlay_devices)
        if "gateway" in hop
    }


def find_hidden(
    subnet: IPv4Network, name_servers: Iterable[IPv4Address], routers: Iterable[IPv4Address]
) -> list[str]:
    """Describe the name servers and gateways in a subnet, such as "name server 10.0.0.2"."""
    return [
        f"{role} {address}"
        for role, addresses in (("name server", name_servers), ("gateway", routers))
        for address in sorted(addresses)
        if address in subnet
    ]


def _host_hops(route: Route, overlay_devices: Container[str]) -> list[Route]:
    if route.get("type", "unicast") != "unicast":
        return []
    return [
        hop
        for hop in route.get("nexthops", [route])
        if (device := hop.get("dev", "")) not in overlay_devices
        and not OVERLAY_BRIDGE.fullmatch(device)
    ]
