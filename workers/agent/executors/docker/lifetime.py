"""Determine when Docker Engine started, to recognize containers that its restart stopped.

Without live-restore, the engine stops its containers on shutdown and kills any survivors on
startup. Their exit status is misleading, because many programs exit with 0 when asked to stop.

The API does not report the start time, but the engine recreates its `bridge` network on every
start. If that network is disabled, the start time of the process is used. With live-restore,
containers survive the engine and only a reboot stops them.
"""

import contextlib
import socket
import struct
from collections.abc import Mapping
from typing import Any, Final

import psutil
from docker import APIClient
from docker.errors import NotFound

from swarmd.system.processes.boot_ids import boot_time
from workers.agent.executors.docker import timestamps
from workers.agent.executors.docker.timestamps import Timestamp

_UNIX: Final = "unix://"
_UCRED: Final = struct.Struct("3i")  # pid, uid, gid
_INIT_PID: Final = 1  # With socket activation, the peer is systemd instead of the engine.


def start_time(client: APIClient, address: str, info: Mapping[str, Any]) -> Timestamp | None:
    """Return the earliest start time of any surviving container, or None if unknown.

    This call blocks.
    """
    started = _engine_start_time(client, address)
    if started is None or not info.get("LiveRestoreEnabled"):
        return started
    # The network is also recreated if no container was running, so require a reboot too.
    booted = (int(boot_time()), 0) if address.startswith(_UNIX) else None
    return min(started, booted) if booted else None


def _engine_start_time(client: APIClient, address: str) -> Timestamp | None:
    try:
        return timestamps.parse(client.inspect_network("bridge")["Created"])
    except NotFound:
        return (
            _process_start_time(address.removeprefix(_UNIX)) if address.startswith(_UNIX) else None
        )


def _process_start_time(path: str) -> Timestamp | None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.connect(path)
        credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
    pid, _, _ = _UCRED.unpack(credentials)
    if pid > _INIT_PID:
        with contextlib.suppress(psutil.Error):
            return int(psutil.Process(pid).create_time()), 0
    return None
