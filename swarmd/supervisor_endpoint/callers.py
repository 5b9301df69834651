"""Find the command with which a program requests a stop, and have the node spare it.

This reads other users' entries in /proc, so it needs the node's rights.
"""

import contextlib
import os
import socket
import time
import xmlrpc.client
from collections.abc import Iterator, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Final

import psutil

from swarmd import api
from swarmd.errors import FailedPreconditionError
from swarmd.rpc.sockets import is_local_address, peer_pid
from swarmd.rpc.unix_http import UnixConnection
from swarmd.system.processes import proc_stat
from swarmd.system.processes.task_marks import Mark, read_with_variables
from swarmd.system.processes.task_processes import TaskProcesses
from swarmd.system.service_managers.endpoint_variables import PLUGIN_VARIABLE

_SHELLS: Final = ("sh", "ash", "dash", "bash", "ksh", "zsh", "busybox")
_LAUNCHERS: Final = (*_SHELLS, "sudo", "doas", "su", "runuser", "flock", "timeout", "xargs")
_FORKED_WITHOUT_EXEC: Final = 0x40  # PF_FORKNOEXEC


def find(connection: socket.socket, tasks: Sequence[api.Task]) -> dict[str, list[int]]:
    """Return the PIDs of the client's command by task ID, if one of the tasks has started it."""
    lineage = list(_lineage(_client_pid(connection)))[::-1]
    owners, now = dict[int, str](), time.monotonic()
    for task in tasks if lineage else ():
        processes = TaskProcesses(Mark.of(task.id), read_mark=read_with_variables)
        processes.add(task.status.container.pid)
        owners |= dict.fromkeys(processes.find(since=now), task.id)
    for index, process in enumerate(lineage):
        if task_id := owners.get(process.pid):
            command = _without_program(lineage[index:])
            return {task_id: _with_pipeline(command)} if command else {}
    return {}


def spare(task_id: str, pids: list[int], seconds: float, *, from_stop: bool) -> None:
    """Call the supervisord that runs the task. Raise OSError or SwarmError."""
    if not (url := os.environ.get(PLUGIN_VARIABLE)):
        raise FailedPreconditionError("the node's supervisord has the plugin of an older swarmd")
    body = xmlrpc.client.dumps((task_id, pids, seconds, from_stop), "swarmd.spareProcesses")
    with contextlib.closing(UnixConnection(url.removeprefix("unix://"))) as connection:
        connection.request("POST", "/RPC2", body.encode())
        if (status := connection.getresponse().status) != HTTPStatus.OK:
            raise FailedPreconditionError(f"the node's supervisord responded with {status}")


def _client_pid(connection: socket.socket) -> int:
    """Return 0 for a client on another host."""
    if connection.family == socket.AF_UNIX:
        return peer_pid(connection)
    ends = [connection.getpeername(), connection.getsockname()]
    for item in psutil.net_connections("tcp") if is_local_address(ends[0][0]) else ():
        found = (end for end in (item.laddr, item.raddr) if end)
        if [(end.ip.removeprefix("::ffff:"), end.port) for end in found] == ends:
            return item.pid or 0
    return 0


def _lineage(pid: int) -> Iterator[psutil.Process]:
    """Yield a process and its ancestors below supervisord."""
    with contextlib.suppress(psutil.Error):
        while pid not in (0, os.getppid()):
            yield (process := psutil.Process(pid))
            pid = process.ppid()


def _without_program(lineage: list[psutil.Process]) -> list[int]:
    """Return the end of a line of descent that is the client's command and not the program.

    The program is the main process, what its start script runs, its forked workers and any server.
    """
    start, main, has_program = 0, 0, False
    for index, process in enumerate(lineage):
        with contextlib.suppress(OSError, psutil.Error):
            if process.ppid() == os.getppid() and os.getsid(process.pid) == process.pid:
                start, main = index + 1, process.pid
            is_attached = os.getpgid(process.pid) == main
            is_first = is_attached and not has_program
            if process is lineage[-1]:  # any other client may only have inherited the socket
                is_program = is_first and _is_server(process)
            else:
                is_program = is_first or (is_attached and _is_fork(process)) or _is_server(process)
            if is_program and not _is_launcher(process):
                start, has_program = index + 1, True
    return [process.pid for process in lineage[start:]]


def _is_launcher(process: psutil.Process) -> bool:
    return Path(process.exe()).name in _LAUNCHERS


def _is_fork(process: psutil.Process) -> bool:
    return bool(int(proc_stat.read(process.pid)[proc_stat.FLAGS]) & _FORKED_WITHOUT_EXEC)


def _is_server(process: psutil.Process) -> bool:
    return any(item.status == psutil.CONN_LISTEN for item in process.net_connections("tcp"))


def _with_pipeline(command: list[int]) -> list[int]:
    """Add the processes that read the command's output, because their shell may have exited."""
    readers = {pid: pipe for pid in psutil.pids() if (pipe := _pipe(pid, 0))}
    pids, writers = list(command), command
    while writers:
        outputs = {_pipe(pid, 1) for pid in writers}
        writers = [pid for pid, pipe in readers.items() if pipe in outputs and pid not in pids]
        pids += writers
    return pids


def _pipe(pid: int, descriptor: int) -> str:
    with contextlib.suppress(OSError):
        if (target := str(Path(f"/proc/{pid}/fd/{descriptor}").readlink())).startswith("pipe:"):
            return target
    return ""
