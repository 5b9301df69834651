"""Since when an engine lives: an ended container that is older went with the life before.

Without live-restore an engine stops its containers when it stops, and kills those that it finds at
its start. Their exit status tells nothing then: a process that is asked to stop often ends with 0.
No call tells when an engine started, but each start makes its network `bridge` again; an engine
without that network is known by its process. With live-restore containers outlive their engine, and
only a start of the host ends them.
"""

import contextlib
import socket
import struct
from collections.abc import Mapping
from typing import Any, Final

import psutil
from docker import APIClient
from docker.errors import NotFound

from workers.agent.executors.docker import timestamps
from workers.agent.executors.docker.timestamps import Timestamp

_UNIX: Final = "unix://"
_PEER: Final = struct.Struct("3i")  # pid, uid, gid
_INIT: Final = 1  # systemd: it listens in the engine's place


def start_time(client: APIClient, address: str, info: Mapping[str, Any]) -> Timestamp | None:
    """The time before which no container still alive began; None where unknown. Blocks."""
    started = _started(client, address)
    if started is None or not info.get("LiveRestoreEnabled"):
        return started
    # Where no container was left, the network is new too: so both must be.
    booted = (int(psutil.boot_time()), 0) if address.startswith(_UNIX) else None
    return min(started, booted) if booted else None


def _started(client: APIClient, address: str) -> Timestamp | None:
    try:
        return timestamps.parse(client.inspect_network("bridge")["Created"])
    except NotFound:
        return _process_started(address.removeprefix(_UNIX)) if address.startswith(_UNIX) else None


def _process_started(path: str) -> Timestamp | None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as visitor:
        visitor.connect(path)
        asked = visitor.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    pid, _, _ = _PEER.unpack(asked)
    if pid > _INIT:
        with contextlib.suppress(psutil.Error):
            return int(psutil.Process(pid).create_time()), 0
    return None
