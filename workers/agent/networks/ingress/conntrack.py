"""Delete conntrack entries that point to backends that no longer exist.

NAT rules apply only to the first packet of a connection, and the kernel reuses the result. Until
the entry is deleted, TCP retransmissions go to the same dead task, and a UDP flow does so
indefinitely. Established TCP connections are kept unless their node is dead.

This module uses ctnetlink directly, because few hosts have the `conntrack` tool.
"""

import contextlib
import errno
import os
import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from workers.agent.networks.ingress.plan import Backend
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS, address_mark
from workers.agent.networks.ingress.virtual_ips import VirtualIP
from workers.common.nftables.netlink import (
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

_GET, _DELETE = (1 << 8) | 1, (1 << 8) | 2
_ORIGINAL, _REPLY, _STATUS, _PROTOCOL_INFO, _MARK, _ID, _FILTER = 1, 2, 3, 4, 8, 12, 25
_IP, _PROTOCOL = 1, 2
_SOURCE_V4, _NUMBER, _SOURCE_PORT, _TARGET_PORT = 1, 1, 2, 3
_TARGET_V4: Final = 2
_FILTER_ORIGINAL, _FILTER_REPLY = 1, 2
_BY_SOURCE, _BY_TARGET = 1 << 0, 1 << 1
_SEEN_REPLY: Final = 1 << 1  # IPS_SEEN_REPLY
_DST_NAT: Final = 1 << 5  # IPS_DST_NAT
_HANDSHAKE_STATES: Final = frozenset({1, 2})  # SYN_SENT, SYN_RECV
_ESTABLISHED: Final = 3
_CLOSED_STATES: Final = frozenset({6, 7, 8})  # LAST_ACK, TIME_WAIT, CLOSE
_PROTOCOLS: Final = {"tcp": 6, "udp": 17, "sctp": 132}
_PROTOCOL_NAMES: Final = {number: name for name, number in _PROTOCOLS.items()}
_MAX_FILTERED_DUMPS: Final = 16  # each one walks the kernel's whole table
_BUFFER_BYTES: Final = 1 << 18
_COUNT: Final = Path("/proc/sys/net/netfilter/nf_conntrack_count")
_FEW_ENTRIES: Final = 500
_UNUSED_ADDRESS: Final = "240.93.0.0"


@dataclass(frozen=True, slots=True)
class Entry:
    """A tracked connection. `address` and `port` are its destination after NAT."""

    protocol: int
    address: str
    port: int
    original_address: str
    original_port: int
    has_reply: bool
    in_handshake: bool
    """Whether this is a TCP connection that has not completed its handshake."""
    is_established: bool
    is_closed: bool
    """Whether this is a TCP connection in which neither side can send any more."""
    mark: int
    is_dnat: bool
    """Whether the destination was translated."""
    key: bytes


def delete_stale(removed: Iterable[Backend]) -> int:
    """Delete the stale entries of removed backends, and return how many there were."""
    count = 0
    by_address: dict[str, list[Backend]] = {}
    for backend in removed:
        by_address.setdefault(FORWARD_ADDRESS if backend.node else backend.address, []).append(
            backend
        )
    with _connect() as connection:
        for address, backends in by_address.items():
            stale = [
                entry for entry in _list_entries(connection, address) if _is_stale(entry, backends)
            ]
            count += sum(_delete(connection, entry) for entry in stale)
    return count


def delete_untranslated(protocol: str, ports: Iterable[int]) -> int:
    """Delete the entries for these ports that have no DNAT, and return how many there were."""
    port_set, number = set(ports), _PROTOCOLS[protocol]
    with _connect() as connection:
        stale = [
            entry
            for entry in _list_entries(connection)
            if entry.protocol == number and entry.original_port in port_set and not entry.is_dnat
        ]
        return sum(_delete(connection, entry) for entry in stale)


def delete_misdirected(vips: Collection[VirtualIP]) -> None:
    """Delete the entries for these virtual IPs that lead to none of their current targets."""
    targets = {vip.address: vip.targets for vip in vips}

    def is_misdirected(entry: Entry) -> bool:
        if entry.original_address not in targets or not _can_move(entry):
            return False
        protocol = _PROTOCOL_NAMES[entry.protocol]
        return all(
            target.destination(protocol, entry.original_port) != (entry.address, entry.port)
            for target in targets[entry.original_address]
        )

    is_filtered = len(targets) <= _MAX_FILTERED_DUMPS and _has_many_entries()
    with _connect() as connection:
        for address in list(targets) if is_filtered else [""]:
            for entry in list(filter(is_misdirected, _list_entries(connection, original=address))):
                _delete(connection, entry)


def free_expired() -> None:
    """Free the expired entries, which otherwise count towards the limit for up to a minute."""
    if _has_many_entries():
        with _connect() as connection:
            list(_list_entries(connection, _UNUSED_ADDRESS))  # Even an empty dump frees them.


def _has_many_entries() -> bool:
    """Return whether parsing all entries costs more than a filtered walk of the kernel's table."""
    try:
        return int(_COUNT.read_text()) > _FEW_ENTRIES
    except OSError:  # A container may hide the count.
        return True


def _can_move(entry: Entry) -> bool:
    """Return whether a flow can move to another backend without being reset."""
    return entry.protocol == _PROTOCOLS["udp"] or (entry.in_handshake and not entry.has_reply)


def count_handshakes(address: str) -> int:
    """Return the number of TCP handshakes in progress with an address."""
    with _connect() as connection:
        return sum(entry.in_handshake for entry in _list_entries(connection, address))


def count_open(address: str) -> int:
    """Return the number of flows to an address, of any protocol, that may await a response."""
    with _connect() as connection:
        return sum(not entry.is_closed for entry in _list_entries(connection, address))


def list_established(addresses: Iterable[str]) -> list[int]:
    """Return the port that the client has used for each open TCP connection to these addresses."""
    with _connect() as connection:
        entries = (item for address in addresses for item in _list_entries(connection, address))
        return [item.original_port for item in entries if item.is_established]


def _is_stale(entry: Entry, backends: Iterable[Backend]) -> bool:
    return any(
        entry.protocol == _PROTOCOLS[backend.protocol]
        and (entry.is_dnat or entry.address == FORWARD_ADDRESS)
        and backend.port in (0, entry.port)
        and (not backend.node or entry.mark == address_mark(backend.node))
        and (backend.is_dead or _can_move(entry))
        for backend in backends
    )


@contextlib.contextmanager
def _connect() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER) as connection:
        connection.settimeout(5)
        connection.bind((0, 0))
        yield connection


def _list_entries(
    connection: socket.socket, address: str = "", *, original: str = ""
) -> Iterator[Entry]:
    """Yield the entries whose replies come from `address`, or all entries if it is empty.

    Older kernels ignore the filter, so it is applied here as well. `original` selects by the
    destination before NAT instead, which the caller must check again.
    """
    selector = b""
    if address:
        source = pack_attribute(_SOURCE_V4, socket.inet_aton(address))
        selector = pack_attribute(_REPLY | NESTED, pack_attribute(_IP | NESTED, source))
        selector += pack_attribute(
            _FILTER | NESTED, pack_attribute(_FILTER_REPLY, struct.pack("=I", _BY_SOURCE))
        )
    elif original:
        target = pack_attribute(_TARGET_V4, socket.inet_aton(original))
        selector = pack_attribute(_ORIGINAL | NESTED, pack_attribute(_IP | NESTED, target))
        selector += pack_attribute(
            _FILTER | NESTED, pack_attribute(_FILTER_ORIGINAL, struct.pack("=I", _BY_TARGET))
        )
    connection.send(pack_message(_GET, REQUEST | DUMP, selector))
    while True:
        for kind, payload in parse_messages(connection.recv(_BUFFER_BYTES)):
            if kind == DONE:
                return
            if kind == ERROR:
                raise _parse_error(payload)
            entry = _parse_entry(payload)
            if entry is not None and address in ("", entry.address):
                yield entry


def _parse_entry(payload: bytes) -> Entry | None:
    attributes = parse_attributes(payload[FAMILY_LENGTH:])
    original, reply = parse_attributes(attributes[_ORIGINAL]), parse_attributes(attributes[_REPLY])
    source = parse_attributes(reply[_IP]).get(_SOURCE_V4)
    reply_ports, original_ports = (
        parse_attributes(reply[_PROTOCOL]),
        parse_attributes(original[_PROTOCOL]),
    )
    if source is None or _SOURCE_PORT not in reply_ports:
        return None
    tcp = parse_attributes(parse_attributes(attributes.get(_PROTOCOL_INFO, b"")).get(1, b""))
    state = tcp.get(1, b"\0")[0]
    (status,) = struct.unpack("!I", attributes[_STATUS])
    return Entry(
        protocol=reply_ports[_NUMBER][0],
        address=socket.inet_ntoa(source),
        port=int.from_bytes(reply_ports[_SOURCE_PORT]),
        original_address=socket.inet_ntoa(parse_attributes(original[_IP])[_TARGET_V4]),
        has_reply=bool(status & _SEEN_REPLY),
        original_port=int.from_bytes(original_ports[_TARGET_PORT]),
        in_handshake=state in _HANDSHAKE_STATES,
        is_established=state == _ESTABLISHED,
        is_closed=state in _CLOSED_STATES,
        mark=int.from_bytes(attributes.get(_MARK, b"")),
        is_dnat=bool(status & _DST_NAT),
        key=pack_attribute(_ORIGINAL | NESTED, attributes[_ORIGINAL])
        + pack_attribute(_ID, attributes[_ID]),
    )


def _delete(connection: socket.socket, entry: Entry) -> bool:
    """Delete an entry, and return whether it still existed."""
    connection.send(pack_message(_DELETE, REQUEST | ACKNOWLEDGE, entry.key))
    for kind, payload in parse_messages(connection.recv(_BUFFER_BYTES)):
        if kind == ERROR and (error := _parse_error(payload)).errno:
            if error.errno != errno.ENOENT:
                raise error
            return False
    return True


def _parse_error(payload: bytes) -> OSError:
    (number,) = struct.unpack_from("=i", payload)
    return OSError(-number, os.strerror(-number))
