"""Decide how the processes that outlive a main process affect the task's replacement.

supervisord gives them the stop signal and the grace period, which for a queue worker can be an
hour. The service must not be down for that long, unless two runs of it would be unsafe.
"""

import contextlib
import socket
from collections.abc import Iterable
from typing import Any, Final

import psutil

from swarmd import api
from swarmd.rules.replicas import overlap, traits
from swarmd.system.processes import task_processes
from workers.agent.executors.supervisor.isolation import is_isolated

WAIT_SECONDS: Final = 1.0
"""How long every replacement waits for them."""
_FIRST_EPHEMERAL_PORT: Final = 32768


def may_overlap(task: api.Task, pids: Iterable[int]) -> bool:
    """Return whether a task can be reported as exited while some of them remain."""
    if any(map(task_processes.is_protected, pids)):  # Each restart would add a copy.
        return False
    isolation = traits.Trait.FILTERED if is_isolated(task) else traits.Trait.NONE
    return overlap.allows(overlap.Occasion.CHILDREN, traits.of_task(task).plus(isolation))


def kill_listeners(pids: Iterable[int]) -> set[int]:
    """Kill the processes whose sockets a replacement needs, and return their PIDs. Blocks."""
    killed = set()
    for pid in pids:
        with contextlib.suppress(psutil.Error):
            process = psutil.Process(pid)
            if any(map(is_server_socket, process.net_connections("all"))):
                process.kill()
                killed.add(pid)
    return killed


def is_server_socket(connection: Any) -> bool:
    if connection.family == socket.AF_UNIX:
        return bool(connection.laddr.startswith("/"))
    if connection.type == socket.SOCK_DGRAM and connection.laddr and not connection.raddr:
        return bool(connection.laddr.port < _FIRST_EPHEMERAL_PORT)
    return bool(connection.status == psutil.CONN_LISTEN)
