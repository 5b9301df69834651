"""The WireGuard device by which all encrypted networks of this node reach other nodes (pure).

Each node has an address in that tunnel, which follows from its id. It is link-local, so the kernel
sends to it by this device alone, and a VXLAN device that stands on it takes packets from no other.
Nothing of an encrypted network is ever on the wire as it is, also while the tunnel is not there.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv6Address
from typing import Final

from swarmd.api.protos.discovery_pb2 import FoundNode
from workers.agent.networks.overlay.observed import Device

DEVICE_ID: Final = "wireguard"
"""Marks the device as ours, in place of a network's id."""
OVERHEAD: Final = 60
"""Bytes of each packet that WireGuard takes for itself, over IPv4."""
_LINK_LOCAL: Final = 0xFE80 << 112
_LONGEST_NAME: Final = 15  # the kernel's
_KEEPALIVE_SECONDS: Final = 25  # and a node that comes back is heard of at once


@dataclass(frozen=True, slots=True)
class Peer:
    """Another node: its public key, where it is reached, and its address in the tunnel."""

    key: str
    host: str
    address: str


@dataclass(frozen=True, slots=True)
class Tunnel:
    """The device as it should be."""

    device: str
    address: str
    port: int
    peers: frozenset[Peer]


def device(node_id: str) -> str:
    """Its name: wireguard-go has a socket by that name, which all of a host's namespaces share."""
    return f"wg-{node_id}"[:_LONGEST_NAME]


def address(node_id: str) -> str:
    """Of that node in the tunnel."""
    digest = hashlib.sha256(node_id.encode()).digest()
    return str(IPv6Address(_LINK_LOCAL | int.from_bytes(digest[:8])))


def desired_tunnel(
    node_id: str, port: int, encrypted: Iterable[str], others: Mapping[str, FoundNode]
) -> Tunnel | None:
    """That of this node, to the others on these networks; None where it is on none.

    `port` is that of VXLAN, which has to be open too: the next one is taken.
    """
    networks = set(encrypted)
    if not networks:
        return None
    met = (one for one in others.values() if one.id != node_id and networks & set(one.addresses))
    return Tunnel(
        device=device(node_id),
        address=address(node_id),
        port=port + 1,
        peers=frozenset(
            Peer(one.wireguard_key, one.host, address(one.id)) for one in met if one.wireguard_key
        ),
    )


def link_commands(wanted: Tunnel, there: Device, mark: str, size: int) -> Iterator[str]:
    """What `ip -batch` has to do to the device; nothing where all is well."""
    name = wanted.device
    if there.alias != mark:
        yield f"link set dev {name} alias {mark} addrgenmode none"
    if there.mtu != size:
        yield f"link set dev {name} mtu {size}"
    if not there.is_up:
        yield f"link set dev {name} up"
    if wanted.address not in there.link_local:
        yield f"address replace {wanted.address}/64 dev {name} nodad"


def render_config(wanted: Tunnel, private_key: str) -> str:
    """For `wg syncconf`."""
    own = f"[Interface]\nPrivateKey = {private_key}\nListenPort = {wanted.port}\n"
    return own + "".join(
        f"[Peer]\nPublicKey = {one.key}\nAllowedIPs = {one.address}/128\n"
        f"Endpoint = {one.host}:{wanted.port}\nPersistentKeepalive = {_KEEPALIVE_SECONDS}\n"
        for one in sorted(wanted.peers, key=lambda one: one.key)
    )


def is_configured(wanted: Tunnel, private_key: str, dump: str) -> bool:
    """Whether `wg show … dump` tells of that configuration."""
    own, *peers = (line.split("\t") for line in dump.splitlines() or [""])
    there = {(key, at.rpartition(":")[0], within) for key, _, at, within, *_ in peers}
    asked = {(one.key, one.host, f"{one.address}/128") for one in wanted.peers}
    return (own[0], own[2:3], there) == (private_key, [str(wanted.port)], asked)
