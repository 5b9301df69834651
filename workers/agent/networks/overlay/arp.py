"""ARP's question "who has this address?", which each kernel answers by itself.

Asked of everyone for one's own address, it is an announcement: whoever remembers that address
elsewhere takes the new place.

Tells the neighbours on a network that an address is here now: they may know it elsewhere.
"""

import socket
import struct
from collections.abc import Iterable
from typing import Final

PROTOCOL: Final = 0x0806
BROADCAST: Final = "ff:ff:ff:ff:ff:ff"
_PACKET: Final = struct.Struct("!6s6sH HHBBH 6s4s6s4s")
SIZE: Final = _PACKET.size
_ASKS, _ANSWERS = 1, 2


def build_request(mac: str, address: str, wanted: str, to: str = BROADCAST) -> bytes:
    """By who has that MAC and address, to one device or all."""
    own = _bytes(mac)
    ethernet_and_ipv4 = (1, 0x0800, 6, 4)
    return _PACKET.pack(
        *(_bytes(to), own, PROTOCOL),
        *(*ethernet_and_ipv4, _ASKS),
        *(own, socket.inet_aton(address), bytes(6), socket.inet_aton(wanted)),
    )


def parse_reply(packet: bytes) -> str:
    """The address that an answer comes from; empty for what is none."""
    if len(packet) < SIZE:
        return ""
    *_, operation, _, address, _, _ = _PACKET.unpack_from(packet)
    return socket.inet_ntoa(address) if operation == _ANSWERS else ""


def _bytes(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def announce(bridge: str, mac: str, addresses: Iterable[str]) -> None:
    """Raises OSError."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire:
        wire.bind((bridge, 0))
        for one in addresses:
            wire.send(build_request(mac, one, wanted=one))
