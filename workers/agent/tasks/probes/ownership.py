"""Find the sockets and locks of a task's processes. These functions block, but only on /proc."""

import contextlib
import os
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import psutil

from swarmd.system.network.proc_sockets import bound_sockets, open_files
from swarmd.system.processes import task_processes
from workers.agent.executors.health import Processes
from workers.agent.executors.supervisor.survivors import is_server_socket
from workers.agent.tasks.probes.sockets import TcpSocket

_TEMPORARY: Final = ("/tmp/", "/var/tmp/", "/dev/shm/")  # noqa: S108 - nothing is created there
_UNIX_LISTEN: Final = "00010000"


@dataclass(frozen=True, slots=True)
class Listeners:
    """The addresses on which a task accepts connections."""

    ports: Mapping[int, str] = field(default_factory=dict)
    """The IP address for each TCP port."""
    paths: frozenset[str] = frozenset()
    """The Unix sockets that are not private to the task's mount namespace."""
    pids: frozenset[int] = frozenset()


def listeners(task: Processes) -> Listeners:
    """Return the listeners of those of a task's processes that this node may inspect."""
    if not task.pid or (task.container_id and task.has_own_network):
        return Listeners()
    pids, inodes = frozenset(_list_pids(task)), set[int]()
    for pid in pids:
        with contextlib.suppress(PermissionError):
            inodes.update(_socket_inodes(pid))
    if not inodes:
        return Listeners()
    pid = task.pid if task.pid in pids else min(pids)
    own = [entry for entry in bound_sockets("tcp", pid) if entry.inode in inodes]
    ports = {entry.port: entry.address for entry in reversed(own)}  # IPv4 takes precedence.
    process = Path(f"/proc/{pid}")
    paths = frozenset() if task.container_id else frozenset(_unix_paths(process, inodes))
    return Listeners(ports, paths, pids)


def has_socket(task: Processes, inode: int) -> bool:
    """Return whether one of the task's processes has the socket open, or raise PermissionError."""
    denied = None
    for pid in _list_pids(task) if task.pid else ():
        try:
            if inode in _socket_inodes(pid):
                return True
        except PermissionError as error:
            with contextlib.suppress(psutil.Error):
                if psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                    denied = error
    if denied:
        raise denied
    return False


def _socket_inodes(pid: int) -> Iterator[int]:
    for target in open_files(pid):
        if target.startswith("socket:["):
            yield int(target.removeprefix("socket:[")[:-1])


def _unix_paths(process: Path, inodes: set[int]) -> Iterator[str]:
    with contextlib.suppress(OSError), (process / "net/unix").open(errors="replace") as rows:
        for row in rows:
            match row.rstrip("\n").split(maxsplit=7):
                case [_, _, _, flags, _, _, inode, path] if flags == _UNIX_LISTEN:
                    is_own = inode.isdecimal() and int(inode) in inodes
                    if is_own and path[0] != "@" and not _is_private(process, path):
                        yield path


def _is_private(process: Path, path: str) -> bool:
    """Return whether the path is in a temporary file system that only this task has."""
    directory = path.rpartition("/")[0]
    try:
        return path.startswith(_TEMPORARY) and not Path(f"{process}/root{directory}").samefile(
            directory
        )
    except FileNotFoundError:
        return True


def own_sockets(task: Processes, sockets: Collection[TcpSocket]) -> frozenset[TcpSocket]:
    """Return those of the sockets that one of the task's processes has open."""
    remaining = {entry.inode: entry for entry in sockets}
    for pid in _list_pids(task):
        with contextlib.suppress(OSError, psutil.Error):  # The process has exited.
            try:
                for inode in _socket_inodes(pid):
                    remaining.pop(inode, None)
            except PermissionError:  # Only root can inspect a program with file capabilities.
                if (process := psutil.Process(pid)).status() != psutil.STATUS_ZOMBIE:
                    uid = process.uids().real
                    remaining = {key: item for key, item in remaining.items() if item.uid != uid}
        if not remaining:
            break
    return frozenset(sockets).difference(remaining.values())


def has_exclusive_resource(task: Processes) -> bool:
    """Return whether the task may have a server address or lock that its replacement needs."""
    if task.has_own_network and task.container_id:  # A host process still shares files.
        return False
    try:
        if task.has_own_network and listeners(task).paths:  # psutil sees only the host's sockets
            return True
        return not task.pid or any(_is_exclusive(pid, task.port) for pid in _list_pids(task))
    except (OSError, psutil.Error):
        return True


def _is_exclusive(pid: int, allocated_port: int) -> bool:
    with contextlib.suppress(psutil.NoSuchProcess, FileNotFoundError, ProcessLookupError):
        for server in filter(is_server_socket, psutil.Process(pid).net_connections("all")):
            if getattr(server.laddr, "port", None) != allocated_port:
                return True
        for name in os.listdir(f"/proc/{pid}/fdinfo"):  # noqa: PTH208 - only the names
            with contextlib.suppress(FileNotFoundError):
                if b" WRITE " in Path(f"/proc/{pid}/fdinfo/{name}").read_bytes():
                    return True
    return False


def _list_pids(task: Processes) -> list[int]:
    return task_processes.find(task.task_id, task.pid, task.cgroup)
