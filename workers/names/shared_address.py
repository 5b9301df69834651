"""Serve host processes at 127.0.0.11, the name server address that Docker gives to containers.

Configuration files often contain this address, as in nginx's `resolver 127.0.0.11`. All host
processes share it, so a query is traced to its task through the cgroup of the socket that sent it.
It is then handled as if it had been sent to the task's dedicated name server address.
"""

import contextlib
import os
import re
import socket
import struct
import sys
from functools import lru_cache
from pathlib import Path
from typing import Final

from swarmd.state.dns_clients import DOCKER_RESOLVER
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from workers.names.forwarder import RESOLV_CONF, parse_name_servers

SHARED_ADDRESS: Final = DOCKER_RESOLVER
_CGROUP_MOUNT: Final = re.compile(r"^\S+ (\S+) cgroup2 ", re.MULTILINE)
_TASK_CGROUP: Final = re.compile(r".*/swarmd/[^/]+/([^/]+)")

# See sock_diag(7).
_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_INET_DIAG_CGROUP_ID: Final = 21
_HEADER: Final = struct.Struct("=IHH8x")  # length, type, flags
_REQUEST: Final = struct.Struct("!BB6xHH16s16s4xq")  # family, protocol, ports, addresses, cookie
_NO_COOKIE: Final = -1
_RESPONSE_BYTES: Final = 72  # the fixed part, which the attributes follow
_ATTRIBUTE: Final = struct.Struct("=HH")  # length, type


def is_used_by_host() -> bool:
    """Return whether the host's own name server has the address, as it does in a container."""
    try:
        return SHARED_ADDRESS in parse_name_servers(RESOLV_CONF.read_text(errors="replace"))
    except OSError:
        return False


class SharedAddress:
    """Maps clients of the shared address to the tasks of a node."""

    def __init__(self, state_dir: StateDir) -> None:
        self._dirs = TaskDirs(state_dir)

    def translate(self, protocol: int, client: tuple[str, int]) -> str:
        """Return the name server address of the client's task, or else the shared address."""
        with contextlib.suppress(OSError):
            if task_id := _task_of_cgroup(_socket_cgroup(protocol, client)):
                resolv_conf = self._dirs.find(task_id, RESOLV_CONF.name)
                return parse_name_servers(resolv_conf.read_text(errors="replace"))[0]
        return SHARED_ADDRESS


def _socket_cgroup(protocol: int, client: tuple[str, int]) -> int:
    """Return the cgroup v2 ID of a client's socket, or 0 if the kernel does not report one."""
    ends = [client, (SHARED_ADDRESS, 53)]
    if protocol == socket.IPPROTO_UDP:
        ends.reverse()  # the kernel looks up UDP sockets from the point of view of their peer
    ports = [port for _, port in ends]
    addresses = [socket.inet_aton(address) for address, _ in ends]
    header = _HEADER.pack(_HEADER.size + _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST)
    request = _REQUEST.pack(socket.AF_INET, protocol, *ports, *addresses, _NO_COOKIE)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as netlink:
        netlink.send(header + request)
        response = netlink.recv(4096, socket.MSG_DONTWAIT)
    if _HEADER.unpack_from(response)[1] != _SOCK_DIAG_BY_FAMILY:
        return 0
    attributes = response[_HEADER.size + _RESPONSE_BYTES :]
    while attributes:
        length, kind = _ATTRIBUTE.unpack_from(attributes)
        if kind == _INET_DIAG_CGROUP_ID:
            return int.from_bytes(attributes[_ATTRIBUTE.size : length], sys.byteorder)
        attributes = attributes[(length + 3) & ~3 :]
    return 0


@lru_cache(maxsize=4096)
def _task_of_cgroup(cgroup_id: int) -> str:
    """Return the ID of the task that owns a cgroup, or "". Cgroup IDs are never reused."""
    for mount in _CGROUP_MOUNT.findall(Path("/proc/mounts").read_text(errors="replace")):
        for directory, _, _ in os.walk(mount):
            task = _TASK_CGROUP.match(directory)
            with contextlib.suppress(FileNotFoundError):
                if task and Path(directory).stat().st_ino == cgroup_id:
                    return task[1]
    return ""
