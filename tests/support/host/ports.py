"""Reserve ports for servers that a test starts later or restarts.

The kernel can give a released ephemeral port to any other socket. These ports are below both the
ephemeral range and the ranges that swarmd allocates. Each test process locks one byte of a shared
file for each of its ports, until it exits.
"""

import fcntl
import functools
import os
import socket
import tempfile
from pathlib import Path

_PORTS = range(12_000, 18_000)
_candidates = iter(_PORTS)


def free_port() -> int:
    """Return a port that is unused for both TCP and UDP, and that no other test receives."""
    lock_file = _lock_file()
    for port in _candidates:
        try:
            fcntl.lockf(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind(("", port))
        except OSError:
            continue
        return port
    raise RuntimeError(f"no free port in the range {_PORTS[0]}-{_PORTS[-1]}")


@functools.cache
def _lock_file() -> int:
    path = Path(tempfile.gettempdir()) / f"swarmd-test-ports-{os.geteuid()}.lock"
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
