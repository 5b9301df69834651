"""Look up sockets with sock_diag(7), which is much cheaper than reading /proc/net/tcp."""

import errno
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

Address = tuple[str, int]

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_REQUEST, _DUMP = 0x1, 0x300
_LISTEN: Final = 10
_HEADER: Final = struct.Struct("=IHH8x")  # nlmsghdr: length, type, flags
_QUERY: Final = struct.Struct("=BB2xI")  # inet_diag_req_v2: family, protocol, states
_ENDPOINTS: Final = struct.Struct("!HH16s16s4x8s")  # inet_diag_sockid
_ANY_COOKIE: Final = b"\xff" * 8
_SOCKET: Final = struct.Struct("=BB6x16s40xII")  # inet_diag_msg: family, state, address, UID, inode
_UNIX_QUERY: Final = struct.Struct("=B3xIII8s")  # unix_diag_req: family, states, inode, attributes
_UNIX_PEER: Final = struct.Struct("=16xHHI")  # unix_diag_msg, and an attribute: length, type, inode
_SHOW_PEER, _PEER = 0x4, 2


class TcpSocket(NamedTuple):
    """A socket, and the local address that it is bound to."""

    address: str
    is_listening: bool
    uid: int
    inode: int


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class SocketTable:
    """The sockets of the network namespace in which this object was created. No call blocks."""

    def __init__(self) -> None:
        kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
        self._netlink = socket.socket(socket.AF_NETLINK, kind, _NETLINK_SOCK_DIAG)

    def close(self) -> None:
        self._netlink.close()

    def listeners(self, port: int) -> list[TcpSocket]:
        endpoints = _ENDPOINTS.pack(port, 0, b"", b"", _ANY_COOKIE)
        families = (socket.AF_INET, socket.AF_INET6)
        return [entry for family in families for entry in self._query(family, endpoints, _DUMP)]

    def receiver(self, client: Address, server: Address) -> TcpSocket | None:
        """Return the server's end of a connection or, if none exists, the listener for it."""
        family = family_of(server[0])
        addresses = (socket.inet_pton(family, address[0]) for address in (server, client))
        endpoints = _ENDPOINTS.pack(server[1], client[1], *addresses, _ANY_COOKIE)
        try:
            return next(self._query(family, endpoints, 0))
        except FileNotFoundError:
            return None

    def accepted_inode(self, client: socket.socket) -> int:
        """Return the inode of the server's end of a local connection, or 0 until it is accepted."""
        if client.family != socket.AF_UNIX:
            peer = self.receiver(client.getsockname()[:2], client.getpeername()[:2])
            return 0 if peer is None or peer.is_listening else peer.inode
        inode = os.fstat(client.fileno()).st_ino
        query = _UNIX_QUERY.pack(socket.AF_UNIX, 0, inode, _SHOW_PEER, _ANY_COOKIE)
        _, kind, peer_inode = _UNIX_PEER.unpack_from(next(self._request(query, 0, "unix_diag")))
        return int(peer_inode) if kind == _PEER else 0

    def _query(self, family: int, endpoints: bytes, flags: int) -> Iterator[TcpSocket]:
        query = _QUERY.pack(family, socket.IPPROTO_TCP, 1 << _LISTEN) + endpoints
        return map(_parse, self._request(query, flags, "tcp_diag"))

    def _request(self, query: bytes, flags: int, module: str) -> Iterator[bytes]:
        header = _HEADER.pack(_HEADER.size + len(query), _SOCK_DIAG_BY_FAMILY, _REQUEST | flags)
        self._netlink.send(header + query)
        while data := self._netlink.recv(32768):
            while data:
                length, kind, _ = _HEADER.unpack_from(data)
                body, data = data[_HEADER.size : length], data[length:]
                if kind != _SOCK_DIAG_BY_FAMILY:  # an error, or the end of a list
                    if code := -struct.unpack_from("=i", body)[0]:
                        is_missing = code == errno.ENOENT
                        reason = f"the kernel lacks {module}" if is_missing else os.strerror(code)
                        raise OSError(code, reason)
                    return
                yield body


def _parse(body: bytes) -> TcpSocket:
    family, state, packed, uid, inode = _SOCKET.unpack_from(body)
    address = socket.inet_ntop(family, packed[:4] if family == socket.AF_INET else packed)
    return TcpSocket(address.removeprefix("::ffff:"), state == _LISTEN, uid, inode)
