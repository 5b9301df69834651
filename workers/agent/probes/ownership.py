"""Find the sockets and locks of a task's processes. These functions block, but only on /proc."""

import contextlib
import os
from collections.abc import Collection, Iterator
from pathlib import Path

import psutil

from workers.agent.executors.health import Processes
from workers.agent.executors.supervisor.cgroup import members_of
from workers.agent.executors.supervisor.leftovers import find_processes
from workers.agent.executors.supervisor.survivors import is_server_socket
from workers.agent.probes.sockets import TcpSocket


def own_sockets(task: Processes, sockets: Collection[TcpSocket]) -> frozenset[TcpSocket]:
    """Return those of the sockets that one of the task's processes has open."""
    remaining = {f"socket:[{entry.inode}]": entry for entry in sockets}
    for pid in _list_pids(task):
        with contextlib.suppress(OSError, psutil.Error):  # The process has exited.
            try:
                for descriptor in Path(f"/proc/{pid}/fd").iterdir():
                    with contextlib.suppress(FileNotFoundError):
                        remaining.pop(str(descriptor.readlink()), None)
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


def _list_pids(task: Processes) -> Iterator[int]:
    if task.cgroup:
        yield from members_of(Path(task.cgroup))
        return
    yield task.pid
    with contextlib.suppress(psutil.NoSuchProcess):
        yield from (child.pid for child in psutil.Process(task.pid).children(recursive=True))
    if task.markers:  # A daemon is no longer a descendant.
        instance, task_id = task.markers
        yield from (pid for pid, owner in find_processes(instance) if owner == task_id)
