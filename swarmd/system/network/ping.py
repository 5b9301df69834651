"""ICMP echo requests. A host's kernel answers them, however busy its processes are."""

import contextlib
import os
import socket
import struct
from collections.abc import Iterable
from typing import Final

_HEADER: Final = struct.Struct("!BBHHH")  # type, code, checksum, identifier, sequence
_PROTOCOLS: Final = {socket.AF_INET: socket.IPPROTO_ICMP, socket.AF_INET6: socket.IPPROTO_ICMPV6}
_REQUEST_TYPES: Final = {socket.AF_INET: 8, socket.AF_INET6: 128}
_REPLY_TYPES: Final = {socket.AF_INET: 0, socket.AF_INET6: 129}
_TOKEN_BYTES: Final = 8
_MAX_PACKET_BYTES: Final = 128
_MAX_READS: Final = 4096  # a raw socket receives all of the host's ICMP traffic
_BUFFER_BYTES: Final = 1 << 20


class Pinger:
    """A non-blocking ping client. It sends nothing if this process is not permitted to ping."""

    def __init__(self) -> None:
        self._token = os.urandom(_TOKEN_BYTES)
        self._sockets: dict[socket.AddressFamily, socket.socket | None] = {}

    def send(self, addresses: Iterable[str]) -> set[str]:
        """Send one request to each IP address, and return those for which that succeeded."""
        sent = set()
        for address in addresses:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            if family not in self._sockets:
                self._sockets[family] = _open(family)
            if sock := self._sockets[family]:
                with contextlib.suppress(OSError):
                    sock.sendto(_build_request(family, self._token), (address, 0))
                    sent.add(address)
        return sent

    def receive(self) -> set[str]:
        """Return the addresses that have replied since the last call."""
        replied = set()
        for sock in filter(None, self._sockets.values()):
            with contextlib.suppress(OSError):
                for _ in range(_MAX_READS):
                    packet, source = sock.recvfrom(_MAX_PACKET_BYTES)
                    message = packet[-_HEADER.size - _TOKEN_BYTES :]  # without any IP header
                    if message.endswith(self._token) and message[0] == _REPLY_TYPES[sock.family]:
                        replied.add(source[0])
        return replied

    def close(self) -> None:
        for sock in filter(None, self._sockets.values()):
            sock.close()
        self._sockets.clear()


def _open(family: socket.AddressFamily) -> socket.socket | None:
    """Open a ping socket, which net.ipv4.ping_group_range must allow, or else a raw socket."""
    for kind in (socket.SOCK_DGRAM, socket.SOCK_RAW):
        try:
            sock = socket.socket(family, kind | socket.SOCK_NONBLOCK, _PROTOCOLS[family])
        except OSError:
            continue
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            sock.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
        return sock
    return None


def _build_request(family: socket.AddressFamily, token: bytes) -> bytes:
    kind, identifier = _REQUEST_TYPES[family], int.from_bytes(token[:2])
    # The ones' complement sum of 16-bit words equals the message as a number, modulo 0xFFFF.
    checksum = -int.from_bytes(_HEADER.pack(kind, 0, 0, identifier, 0) + token) % 0xFFFF
    return _HEADER.pack(kind, 0, checksum, identifier, 0) + token
