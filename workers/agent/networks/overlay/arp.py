"""ARP packets, used for liveness probes and for announcing that an address has moved."""

import socket
import struct
from collections.abc import Iterable
from typing import Final

PROTOCOL: Final = 0x0806
BROADCAST: Final = "ff:ff:ff:ff:ff:ff"
_PACKET: Final = struct.Struct("!6s6sH HHBBH 6s4s6s4s")
SIZE: Final = _PACKET.size
_REQUEST, _REPLY = 1, 2


def build_request(mac: str, address: str, target: str, to: str = BROADCAST) -> bytes:
    """Build a request for `target` from the sender with the given MAC and IP address."""
    source_mac = _pack_mac(mac)
    ethernet_and_ipv4 = (1, 0x0800, 6, 4)
    return _PACKET.pack(
        *(_pack_mac(to), source_mac, PROTOCOL),
        *(*ethernet_and_ipv4, _REQUEST),
        *(source_mac, socket.inet_aton(address), bytes(6), socket.inet_aton(target)),
    )


def parse_reply(packet: bytes) -> str:
    """Return the sender's IP address, or "" if the packet is not an ARP reply."""
    if len(packet) < SIZE:
        return ""
    *_, operation, _, address, _, _ = _PACKET.unpack_from(packet)
    return socket.inet_ntoa(address) if operation == _REPLY else ""


def _pack_mac(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def announce(bridge: str, mac: str, addresses: Iterable[str]) -> None:
    """Send a gratuitous ARP for each address to update neighbours' caches. Raises OSError."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as raw_socket:
        raw_socket.bind((bridge, 0))
        for address in addresses:
            raw_socket.send(build_request(mac, address, target=address))
