"""A daemon that relays one container's Docker socket to the node's Engine API.

    python -I -S socket_relay.py LISTENER_FD ENGINE_API_PATH

A bind-mounted socket stops working for good when its listener closes, so the listener must outlive
swarmd. The relay exits when its socket file is removed. It uses only the standard library, to stay
small and to keep running through upgrades.
"""

import contextlib
import os
import socket
import sys
import threading
import time

_CHUNK = 1 << 16
_MAX_CLIENTS = 384
_CHECK_SECONDS = 1.0
_RETRY_SECONDS = 0.1
_CONNECT_TIMEOUT = 30.0


def serve(listener: socket.socket, upstream: str, identity: os.stat_result) -> None:
    """Accept clients for as long as the listener's path refers to the file `identity`."""
    slots = threading.Semaphore(_MAX_CLIENTS)

    def handle(client: socket.socket) -> None:
        with client, contextlib.suppress(OSError):
            _relay(client, upstream)
        slots.release()

    listener.settimeout(_CHECK_SECONDS)
    with contextlib.suppress(FileNotFoundError):
        while os.path.samestat(identity, os.lstat(listener.getsockname())):
            if not slots.acquire(timeout=_CHECK_SECONDS):
                continue
            try:
                threading.Thread(target=handle, args=(listener.accept()[0],), daemon=True).start()
            except TimeoutError:
                slots.release()
            except (OSError, RuntimeError):  # out of descriptors or threads
                slots.release()
                time.sleep(_RETRY_SECONDS)


def _relay(client: socket.socket, upstream: str) -> None:
    # The agent monitors the relay with a silent connection, which must not reach the API.
    if not client.recv(1, socket.MSG_PEEK):
        return
    with _connect(upstream) as server:
        upload = threading.Thread(target=_copy, args=(client, server), daemon=True)
        upload.start()
        _copy(server, client)
        client.shutdown(socket.SHUT_RDWR)
        upload.join()


def _connect(path: str) -> socket.socket:
    """Connect to the Engine API, waiting for it if swarmd is restarting."""
    deadline = time.monotonic() + _CONNECT_TIMEOUT
    server = socket.socket(socket.AF_UNIX)
    while server.connect_ex(path):
        if time.monotonic() > deadline:
            server.close()
            raise TimeoutError(path)
        time.sleep(_RETRY_SECONDS)
    return server


def _copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(_CHUNK):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def main() -> None:
    listener = socket.socket(fileno=int(sys.argv[1]))
    identity = os.lstat(listener.getsockname())
    if os.fork() == 0:
        serve(listener, sys.argv[2], identity)


if __name__ == "__main__":
    main()
