"""Bind remote ports and the sockets of this host, or say why not."""

import errno
import grp
import os
import socket
import stat
import struct
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from swarmd.errors import CannotBootError

_BACKLOG: Final = 4096
_LONGEST_PATH: Final = 107  # bytes; the kernel's sun_path ends with a zero
_LAST_PORT: Final = 65535  # the resolver would silently take a higher one modulo 65536
_LIVE_SECONDS: Final = 2.0
_OWNER_ONLY: Final = 0o600
_OWNER_AND_GROUP: Final = 0o660
_GROUP: Final = "swarmd"
_PEER: Final = struct.Struct("3i")  # of SO_PEERCRED: process, user and group


def bind_remote(address: str) -> socket.socket:
    """Listen on HOST:PORT ([HOST]:PORT for IPv6); raises CannotBootError naming it."""
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > _LAST_PORT:
        raise CannotBootError(f"{address!r} is not a HOST:PORT to listen on")
    try:
        found = socket.getaddrinfo(
            host.strip("[]") or None, int(port), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        family, kind, proto, _, name = found[0]
        listener = socket.socket(family, kind, proto)
    except OSError as error:
        raise CannotBootError(f"cannot listen on {address}: {error}") from error
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    return _listen(listener, name, address)


def get_port(listener: socket.socket) -> int:
    """The number of a remote port, also where the kernel chose it."""
    port: int = listener.getsockname()[1]
    return port


@dataclass(frozen=True, slots=True)
class SocketUse:
    """What a unix socket is for, and the option with its path, as errors name them."""

    name: str
    flag: str


_CONTROL: Final = SocketUse("control socket", "--listen-control-api")


def bind_control(path: Path, group: str = "", use: SocketUse = _CONTROL) -> socket.socket:
    """Listen on a unix socket that its owner may open, and a group; raises CannotBootError.

    Without a group it is the host's own for this, where root listens and there is one. A socket
    that nobody listens on any more is replaced.
    """
    length = len(os.fsencode(path))
    if length > _LONGEST_PATH:
        raise CannotBootError(
            f"{use.name} {path} has {length} bytes, and a unix socket's path at most"
            f" {_LONGEST_PATH}: choose a shorter one with {use.flag}"
        )
    _remove_stale(path, use)
    listener = socket.socket(socket.AF_UNIX)
    os.fchmod(listener.fileno(), _OWNER_ONLY)  # bind creates the file with this mode
    _listen(listener, str(path), f"{use.name} {path}")
    try:
        _let_in(path, group, use)
    except CannotBootError:
        listener.close()
        path.unlink(missing_ok=True)
        raise
    return listener


def _let_in(path: Path, group: str, use: SocketUse) -> None:
    """Let the members of the group open the socket; they can do there whatever its owner can."""
    try:
        found = grp.getgrgid(int(group)) if group.isdecimal() else grp.getgrnam(group or _GROUP)
    except KeyError as error:
        if group:
            raise CannotBootError(f"--control-group: this host has no group {group}") from error
        return
    if not group and os.getuid():
        return
    try:
        os.chown(path, -1, found.gr_gid)
        path.chmod(_OWNER_AND_GROUP)
    except OSError as error:
        reason = f"{use.name} {path} cannot be given to group {found.gr_name}"
        raise CannotBootError(f"{reason}: {error.strerror}") from error


def remove_control(path: Path, listener: socket.socket) -> None:
    """Close, and remove the file, unless another program has put its own in its place."""
    listener.close()
    if not _answers(path):
        path.unlink(missing_ok=True)


def join_host_port(host: str, port: int) -> str:
    """HOST:PORT, or [HOST]:PORT for IPv6."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_host_port(address: str) -> tuple[str, str]:
    """HOST and PORT of HOST:PORT, an IPv6 address without its brackets."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port


def unmap_ipv4(host: str) -> str:
    """IPv4 as such: a port for both kinds shows it as ::ffff:10.0.0.1, which not all can dial."""
    return host.removeprefix("::ffff:") if "." in host else host


def default_route_host() -> str:
    """The address that this host shows to the world; empty where it has no route to it."""
    return source_host("192.0.2.1:9") or source_host("[2001:db8::1]:9")


def is_local_address(host: str) -> bool:
    """Whether that is an address, and this host has it now."""
    try:
        family = socket.AF_INET6 if ip_address(host).version == 6 else socket.AF_INET  # noqa: PLR2004
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except (OSError, ValueError):
        return False
    return True


def source_host(address: str) -> str:
    """The address that this host's packets to HOST:PORT bear; empty where it has no route there.

    Nothing is sent: only the route is looked up, and a name's address, for which this may block.
    """
    host, port = split_host_port(address)
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
        family, kind, proto, _, name = found[0]
        with socket.socket(family, kind, proto) as probe:
            probe.connect(name)
            source = ip_address(unmap_ipv4(probe.getsockname()[0]))
    except (OSError, ValueError, OverflowError):
        return ""
    return "" if source.is_unspecified else str(source)  # so it is where there is no address yet


def _listen(listener: socket.socket, name: object, shown: str) -> socket.socket:
    try:
        listener.bind(name)  # type: ignore[arg-type]
        listener.listen(_BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        reason = "it is in use" if error.errno == errno.EADDRINUSE else error.strerror
        raise CannotBootError(f"cannot listen on {shown}: {reason}") from error
    return listener


def _remove_stale(path: Path, use: SocketUse) -> None:
    try:
        mode = path.lstat().st_mode
    except OSError:
        return  # nothing there, or bind says what is wrong
    if not stat.S_ISSOCK(mode):
        raise CannotBootError(f"cannot listen on {use.name} {path}: it is there, and no socket")
    if _answers(path):
        raise CannotBootError(
            f"{use.name} {path} is in use: {_listener_of(path)} answers there; stop it, or"
            f" choose another path with {use.flag}"
        )
    path.unlink(missing_ok=True)


def _answers(path: Path) -> bool:
    """Whether a program listens; one too busy to take the connection counts."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_LIVE_SECONDS)
        try:
            probe.connect(str(path))
        except (ConnectionRefusedError, FileNotFoundError):
            return False
        except OSError:
            return True
        return True


def _listener_of(path: Path) -> str:
    """The program that listens there, with its process id where the kernel reports it."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_LIVE_SECONDS)
        try:
            probe.connect(str(path))
            credentials = probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
        except OSError:
            return "another program"
    return f"another swarmd or program, pid {_PEER.unpack(credentials)[0]},"
