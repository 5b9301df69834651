"""The kernel's memory of connections: forgets those that wait where nobody answers any more.

Rules are asked for the first packet of a connection, and the kernel keeps to that answer. So a
client that tries again is led to the same dead task, and a sender of UDP for ever, until its entry
is gone. Connections that have begun are left alone.

Speaks ctnetlink itself: the program `conntrack` is on few hosts.
"""

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from workers.agent.networks.ingress.netlink import (
    ACKNOWLEDGE,
    DONE,
    DUMP,
    ERROR,
    FAMILY_LENGTH,
    NESTED,
    NETFILTER,
    REQUEST,
    pack_attribute,
    pack_message,
    parse_attributes,
    parse_messages,
)
from workers.agent.networks.ingress.plan import Backend
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS, address_mark

_GET, _DELETE = (1 << 8) | 1, (1 << 8) | 2
_ORIGINAL, _REPLY, _STATUS, _PROTOCOL_INFO, _MARK, _ID, _FILTER = 1, 2, 3, 4, 8, 12, 25
_IP, _PROTOCOL = 1, 2
_SOURCE_V4, _NUMBER, _SOURCE_PORT, _TARGET_PORT = 1, 1, 2, 3
_FILTER_REPLY: Final = 2
_BY_SOURCE: Final = 1 << 0
_LED: Final = 1 << 5  # IPS_DST_NAT
_OPENING: Final = frozenset({1, 2})  # SYN_SENT, SYN_RECV
_PROTOCOLS: Final = {"tcp": 6, "udp": 17, "sctp": 132}
_BUFFER: Final = 1 << 18


@dataclass(frozen=True, slots=True)
class Entry:
    """One connection: who takes it, where it was asked for, and how far it is."""

    protocol: int
    address: str
    port: int
    original_port: int
    in_handshake: bool
    """A TCP connection whose two sides have not yet agreed."""
    mark: int
    is_dnat: bool
    """A rule led it elsewhere than where it was sent."""
    key: bytes


def delete_stale(gone: Iterable[Backend]) -> int:
    """Forget what waits for these; returns how many connections those were."""
    count = 0
    wanted: dict[str, list[Backend]] = {}
    for one in gone:
        wanted.setdefault(FORWARD_ADDRESS if one.node else one.address, []).append(one)
    with _connected() as connection:
        for address, places in wanted.items():
            found = [entry for entry in _entries(connection, address) if _waits(entry, places)]
            count += sum(_delete(connection, entry) for entry in found)
    return count


def delete_untranslated(protocol: str, ports: Iterable[int]) -> int:
    """Forget what was sent to these ports of this host while no rule led it anywhere."""
    wanted, number = set(ports), _PROTOCOLS[protocol]
    with _connected() as connection:
        found = [
            entry
            for entry in _entries(connection)
            if entry.protocol == number and entry.original_port in wanted and not entry.is_dnat
        ]
        return sum(_delete(connection, entry) for entry in found)


def count_handshakes(address: str) -> int:
    """How many TCP connections to that address are still being made."""
    with _connected() as connection:
        return sum(entry.in_handshake for entry in _entries(connection, address))


def _waits(entry: Entry, places: Iterable[Backend]) -> bool:
    return any(
        entry.protocol == _PROTOCOLS[one.protocol]
        and entry.is_dnat
        and one.port in (0, entry.port)
        and (not one.node or entry.mark == address_mark(one.node))
        and (one.is_dead or entry.in_handshake or one.protocol == "udp")
        for one in places
    )


@contextlib.contextmanager
def _connected() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER) as connection:
        connection.settimeout(5)
        connection.bind((0, 0))
        yield connection


def _entries(connection: socket.socket, address: str = "") -> Iterator[Entry]:
    """Those answered from that address, or all. Older kernels tell all in any case."""
    asked = b""
    if address:
        source = pack_attribute(_SOURCE_V4, socket.inet_aton(address))
        asked = pack_attribute(_REPLY | NESTED, pack_attribute(_IP | NESTED, source))
        asked += pack_attribute(
            _FILTER | NESTED, pack_attribute(_FILTER_REPLY, struct.pack("=I", _BY_SOURCE))
        )
    connection.send(pack_message(_GET, REQUEST | DUMP, asked))
    while True:
        for kind, payload in parse_messages(connection.recv(_BUFFER)):
            if kind == DONE:
                return
            if kind == ERROR:
                raise _error(payload)
            entry = _entry(payload)
            if entry is not None and address in ("", entry.address):
                yield entry


def _entry(payload: bytes) -> Entry | None:
    found = parse_attributes(payload[FAMILY_LENGTH:])
    original, reply = parse_attributes(found[_ORIGINAL]), parse_attributes(found[_REPLY])
    source = parse_attributes(reply[_IP]).get(_SOURCE_V4)
    answering, asking = parse_attributes(reply[_PROTOCOL]), parse_attributes(original[_PROTOCOL])
    if source is None or _SOURCE_PORT not in answering:
        return None
    tcp = parse_attributes(parse_attributes(found.get(_PROTOCOL_INFO, b"")).get(1, b""))
    (status,) = struct.unpack("!I", found[_STATUS])
    return Entry(
        protocol=answering[_NUMBER][0],
        address=socket.inet_ntoa(source),
        port=int.from_bytes(answering[_SOURCE_PORT]),
        original_port=int.from_bytes(asking[_TARGET_PORT]),
        in_handshake=tcp.get(1, b"\0")[0] in _OPENING,
        mark=int.from_bytes(found.get(_MARK, b"")),
        is_dnat=bool(status & _LED),
        key=pack_attribute(_ORIGINAL | NESTED, found[_ORIGINAL]) + pack_attribute(_ID, found[_ID]),
    )


def _delete(connection: socket.socket, entry: Entry) -> bool:
    """Whether it was still there."""
    connection.send(pack_message(_DELETE, REQUEST | ACKNOWLEDGE, entry.key))
    for kind, payload in parse_messages(connection.recv(_BUFFER)):
        if kind == ERROR and (error := _error(payload)).errno:
            if error.errno != errno.ENOENT:
                raise error
            return False
    return True


def _error(payload: bytes) -> OSError:
    (number,) = struct.unpack_from("=i", payload)
    return OSError(-number, os.strerror(-number))
