"""Bind TCP and Unix listeners, and look up local addresses."""

import errno
import functools
import grp
import os
import pwd
import socket
import stat
import struct
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from swarmd.config import ENGINE_API_TLS_FILES, NodeConfig, OnDemandConfig
from swarmd.errors import CannotBootError
from swarmd.state.state_dir import StateDir

TCP: Final = "tcp://"
WILDCARD_HOSTS: Final = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 - only compared
_BACKLOG: Final = 4096
_MAX_PATH_BYTES: Final = 107  # sun_path has 108 bytes, including the terminating NUL
_MAX_PORT: Final = 65535  # getaddrinfo silently wraps larger values
_PROBE_TIMEOUT_SECONDS: Final = 2.0
_OWNER_ONLY: Final = 0o600
_OWNER_AND_GROUP: Final = 0o660
_DEFAULT_GROUP: Final = "swarmd"
_PEERCRED: Final = struct.Struct("3i")  # PID, UID and GID


def bind_remote(address: str, *, dual_stack: bool = False) -> socket.socket:
    """Listen on HOST:PORT ([HOST]:PORT for IPv6), or raise CannotBootError.

    With `dual_stack`, listen on all addresses of every IP version that the kernel supports.
    """
    host, colon, port = address.rpartition(":")
    if not colon or not port.isdecimal() or int(port) > _MAX_PORT:
        raise CannotBootError(f"invalid listen address {address!r}: expected HOST:PORT")
    if dual_stack:
        host = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"  # noqa: S104
    try:
        addresses = socket.getaddrinfo(
            host.strip("[]") or None, int(port), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        family, kind, proto, _, sockaddr = addresses[0]
        listener = socket.socket(family, kind, proto)
    except OSError as error:
        raise CannotBootError(f"cannot listen on {address}: {error}") from error
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if dual_stack and family == socket.AF_INET6:  # net.ipv6.bindv6only sets the default
        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    return _listen(listener, sockaddr, address)


def bind_remote_api(address: str) -> socket.socket:
    """Listen for other nodes. As in SwarmKit, any wildcard address means IPv4 and IPv6."""
    return bind_remote(address, dual_stack=split_host_port(address)[0] in WILDCARD_HOSTS)


def remote_api_address(config: NodeConfig) -> str:
    """Return the address on which a manager listens, unless it knows of other nodes."""
    if (
        not isinstance(config, OnDemandConfig)
        or config.advertise_remote_api
        or config.join_addr
        or os.path.exists(StateDir(config.state_dir).remote_port_opened)  # noqa: PTH110 - never raises
    ):
        return config.listen_remote_api
    return f"127.0.0.1:{split_host_port(config.listen_remote_api)[1]}"


def is_unavailable(error: CannotBootError) -> bool:
    """Return whether binding failed because of the host's state, and not an invalid address."""
    return isinstance(error.__cause__, OSError)


def get_port(listener: socket.socket) -> int:
    """Return a listener's port number, which the kernel may have chosen."""
    port: int = listener.getsockname()[1]
    return port


@dataclass(frozen=True, slots=True)
class SocketUse:
    """The purpose of a Unix socket and the flag that sets its path, for error messages."""

    name: str
    flag: str


_CONTROL: Final = SocketUse("control socket", "--listen-control-api")
_USERS: Final = SocketUse("user socket", "--listen-control-api")


def bind_control(path: Path, group: str = "", use: SocketUse = _CONTROL) -> socket.socket:
    """Listen on a Unix socket that only its owner and `group` can open.

    If the process runs as root, `group` defaults to `swarmd` if that group exists. A stale socket
    file is replaced. Raises CannotBootError.
    """
    listener = _bind_private(path, use)
    try:
        _grant_group_access(path, group, use)
    except CannotBootError:
        listener.close()
        path.unlink(missing_ok=True)
        raise
    return listener


def bind_users(path: Path) -> socket.socket:
    """Listen on a user socket, which only its owner can open until a role is granted."""
    return _bind_private(path, _USERS)


def _bind_private(path: Path, use: SocketUse) -> socket.socket:
    length = len(os.fsencode(path))
    if length > _MAX_PATH_BYTES:
        raise CannotBootError(
            f"{use.name} {path} is {length} bytes long, but a Unix socket path can be at most"
            f" {_MAX_PATH_BYTES}: choose a shorter one with {use.flag}"
        )
    _remove_stale(path, use)
    listener = socket.socket(socket.AF_UNIX)
    os.fchmod(listener.fileno(), _OWNER_ONLY)  # bind creates the file with this mode
    return _listen(listener, str(path), f"{use.name} {path}")


def _grant_group_access(path: Path, group: str, use: SocketUse) -> None:
    """Give the group the same access to the socket as its owner."""
    try:
        entry = (
            grp.getgrgid(int(group)) if group.isdecimal() else grp.getgrnam(group or _DEFAULT_GROUP)
        )
    except KeyError as error:
        if group:
            raise CannotBootError(f"--control-group: this host has no group {group}") from error
        return
    if not group and os.getuid():
        return
    try:
        os.chown(path, -1, entry.gr_gid)
        path.chmod(_OWNER_AND_GROUP)
    except OSError as error:
        reason = f"cannot change the group of {use.name} {path} to {entry.gr_name}"
        raise CannotBootError(f"{reason}: {error.strerror}") from error


def remove_control(path: Path, listener: socket.socket) -> None:
    """Close the listener and remove its file, unless another process now listens there."""
    listener.close()
    if not _is_listening(path):
        path.unlink(missing_ok=True)


def join_host_port(host: str, port: int) -> str:
    """Format an address as HOST:PORT, or [HOST]:PORT for IPv6."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_host_port(address: str) -> tuple[str, str]:
    """Split HOST:PORT, removing the brackets from an IPv6 address."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port


def is_loopback(host: str) -> bool:
    """Return whether the host is a loopback address or `localhost`, without resolving names."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def unmap_ipv4(host: str) -> str:
    """Convert an IPv4-mapped address (::ffff:10.0.0.1), which not every host can dial, to IPv4."""
    return host.removeprefix("::ffff:") if "." in host else host


def default_route_host() -> str:
    """Return the source address of the default route, or "" if there is none."""
    return source_host("192.0.2.1:9") or source_host("[2001:db8::1]:9")


def is_local_address(host: str) -> bool:
    """Return whether `host` is an IP address currently assigned to this host."""
    try:
        family = socket.AF_INET6 if ip_address(host).version == 6 else socket.AF_INET  # noqa: PLR2004
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except (OSError, ValueError):
        return False
    return True


def source_host(address: str) -> str:
    """Return the source address for packets to HOST:PORT, or "" if there is no route.

    No packet is sent to the destination. Resolving a hostname may block.
    """
    host, port = split_host_port(address)
    try:
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
        family, kind, proto, _, sockaddr = addresses[0]
        with socket.socket(family, kind, proto) as probe:
            probe.connect(sockaddr)
            source = ip_address(unmap_ipv4(probe.getsockname()[0]))
    except (OSError, ValueError, OverflowError):
        return ""
    return "" if source.is_unspecified else str(source)  # the interface may have no address yet


def _listen(listener: socket.socket, sockaddr: object, description: str) -> socket.socket:
    try:
        listener.bind(sockaddr)  # type: ignore[arg-type]
        listener.listen(_BACKLOG)
        listener.setblocking(False)
    except OSError as error:
        listener.close()
        reason = "it is in use" if error.errno == errno.EADDRINUSE else error.strerror
        raise CannotBootError(f"cannot listen on {description}: {reason}") from error
    return listener


def _remove_stale(path: Path, use: SocketUse) -> None:
    try:
        mode = path.lstat().st_mode
    except OSError:
        return  # either the file does not exist, or bind will report the error
    if not stat.S_ISSOCK(mode):
        raise CannotBootError(f"cannot listen on {use.name} {path}: it exists and is not a socket")
    if _is_listening(path):
        raise CannotBootError(
            f"{use.name} {path} is in use by {_describe_listener(path)}: stop it, or"
            f" choose another path with {use.flag}"
        )
    path.unlink(missing_ok=True)


def _is_listening(path: Path) -> bool:
    """Return whether a process is listening, even if it is too busy to accept a connection."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_PROBE_TIMEOUT_SECONDS)
        try:
            probe.connect(str(path))
        except (ConnectionRefusedError, FileNotFoundError):
            return False
        except OSError:
            return True
        return True


def _describe_listener(path: Path) -> str:
    """Describe the listening process, with its PID if available."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(_PROBE_TIMEOUT_SECONDS)
        try:
            probe.connect(str(path))
            return f"another process (pid {peer_pid(probe)})"
        except OSError:
            return "another process"


def peer_pid(connection: socket.socket) -> int:
    """Return the PID at the other end of a Unix socket, or raise OSError."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEERCRED.size)
    return int(_PEERCRED.unpack(credentials)[0])


def peer_user(connection: socket.socket) -> str:
    """Return the name of the user at the other end of a Unix socket, or "" if it is unknown."""
    try:
        return user_name(peer_uid(connection))
    except OSError:
        return ""


def peer_uid(connection: socket.socket) -> int:
    """Return the user ID at the other end of a Unix socket, or raise OSError."""
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEERCRED.size)
    return int(_PEERCRED.unpack(credentials)[1])


@functools.lru_cache(maxsize=256)  # the lookup may query a directory service
def user_name(uid: int) -> str:
    """Return a name that is valid in gRPC metadata."""
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"UID {uid}"
    return name if name.isascii() and name.isprintable() else f"UID {uid}"


def check_tls(address: str, directory: str) -> None:
    """Require mutual TLS for a TCP address, because any client would get full access."""
    if not directory:
        raise CannotBootError(
            f"--listen-engine-api {address} requires --engine-api-tls, a directory with"
            f" {', '.join(ENGINE_API_TLS_FILES)}; clients must present a certificate from that CA"
        )
    missing = [name for name in ENGINE_API_TLS_FILES if not (Path(directory) / name).is_file()]
    if missing:
        raise CannotBootError(f"--engine-api-tls {directory}: {', '.join(missing)} not found")
