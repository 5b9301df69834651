"""Configuration of the WireGuard device that all encrypted networks on this node share.

Each node's tunnel address is derived from its ID. The address is link-local, so it is only
reachable through this device, and a VXLAN device bound to it accepts no other packets. Traffic is
therefore never sent in cleartext, even while the tunnel is down.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv6Address
from typing import Final

from swarmd.api.protos.discovery_pb2 import FoundNode
from swarmd.rpc.sockets import join_host_port
from workers.agent.networks.overlay.observed import Device

DEVICE_ID: Final = "wireguard"
"""The value that replaces the network ID in the device's alias."""
OVERHEAD: Final = 60
"""The bytes that WireGuard over IPv4 adds to each packet."""
_LINK_LOCAL: Final = 0xFE80 << 112
_MAX_NAME_LENGTH: Final = 15  # the kernel's limit for device names
_KEEPALIVE_SECONDS: Final = 25  # also makes a restarted node contact its peers immediately


@dataclass(frozen=True, slots=True)
class Peer:
    """Another node's public key, host address and tunnel address."""

    key: str
    host: str
    address: str


@dataclass(frozen=True, slots=True)
class Tunnel:
    """The desired configuration of the device."""

    device: str
    address: str
    port: int
    peers: frozenset[Peer]


def device(node_id: str) -> str:
    """Return a per-node device name, because wireguard-go's control sockets are host-wide."""
    return f"wg-{node_id}"[:_MAX_NAME_LENGTH]


def address(node_id: str) -> str:
    """Return the tunnel address of a node."""
    digest = hashlib.sha256(node_id.encode()).digest()
    return str(IPv6Address(_LINK_LOCAL | int.from_bytes(digest[:8])))


def desired_tunnel(
    node_id: str, port: int, encrypted: Iterable[str], nodes: Mapping[str, FoundNode]
) -> Tunnel | None:
    """Return the tunnel to the other nodes on the `encrypted` networks, or None without any.

    `port` is the VXLAN port. WireGuard uses the next higher one.
    """
    networks = set(encrypted)
    if not networks:
        return None
    members = (
        node for node in nodes.values() if node.id != node_id and networks & set(node.addresses)
    )
    return Tunnel(
        device=device(node_id),
        address=address(node_id),
        port=port + 1,
        peers=frozenset(
            Peer(node.wireguard_key, node.host, address(node.id))
            for node in members
            if node.wireguard_key
        ),
    )


def link_commands(tunnel: Tunnel, current: Device, alias: str, mtu: int) -> Iterator[str]:
    """Yield the `ip -batch` commands that bring the device up to date."""
    name = tunnel.device
    if current.alias != alias:
        yield f"link set dev {name} alias {alias} addrgenmode none"
    if current.mtu != mtu:
        yield f"link set dev {name} mtu {mtu}"
    if not current.is_up:
        yield f"link set dev {name} up"
    if tunnel.address not in current.link_local:
        yield f"address replace {tunnel.address}/64 dev {name} nodad"


def render_config(tunnel: Tunnel, private_key: str) -> str:
    """Return the configuration file for `wg syncconf`."""
    interface = f"[Interface]\nPrivateKey = {private_key}\nListenPort = {tunnel.port}\n"
    return interface + "".join(
        f"[Peer]\nPublicKey = {peer.key}\nAllowedIPs = {peer.address}/128\n"
        f"Endpoint = {join_host_port(peer.host, tunnel.port)}\n"
        f"PersistentKeepalive = {_KEEPALIVE_SECONDS}\n"
        for peer in sorted(tunnel.peers, key=lambda peer: peer.key)
    )


def is_configured(tunnel: Tunnel, private_key: str, dump: str) -> bool:
    """Return whether the output of `wg show DEVICE dump` matches the configuration."""
    interface, *peers = (line.split("\t") for line in dump.splitlines() or [""])
    current = {
        (key, endpoint.rpartition(":")[0].strip("[]"), allowed_ips)
        for key, _, endpoint, allowed_ips, *_ in peers
    }
    expected = {(peer.key, peer.host, f"{peer.address}/128") for peer in tunnel.peers}
    return (interface[0], interface[2:3], current) == (private_key, [str(tunnel.port)], expected)
