"""Revocation of the leader lease when the local manager process exits.

The leader sends its lease ID to this socket and keeps the connection open. The lease is revoked
when the connection closes, so the other managers need not wait for it to expire after a crash. A
suspended manager (SIGSTOP) keeps its connection, and its lease expires normally.
"""

import asyncio
import contextlib
import os
import socket
from pathlib import Path
from typing import Final

from swarmd.common.concurrency import time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.state.state_dir import PRIVATE_FILE
from swarmd.store.etcd import EtcdClient

log = get_logger(__name__)
_GRACE_SECONDS: Final = 2.0


class LeaseGuard:
    """A server that revokes a lease when its holder disconnects."""

    def __init__(self, path: Path, client: EtcdClient) -> None:
        self._path = path
        self._client = client
        self._connections = 0
        self._released = asyncio.Event()
        self._released.set()

    async def run(self) -> None:
        self._path.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listener:
            # A umask would also apply to etcd, which another task starts at the same time.
            os.fchmod(listener.fileno(), PRIVATE_FILE)
            listener.bind(str(self._path))
            async with await asyncio.start_unix_server(
                self._handle_connection, sock=listener
            ) as server:
                await server.serve_forever()

    async def wait_released(self) -> None:
        """Wait briefly for a stopping local leader to release its lease."""
        with contextlib.suppress(TimeoutError):
            async with time_limit(_GRACE_SECONDS):
                await self._released.wait()

    async def _handle_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._connections += 1
        self._released.clear()
        try:
            # asyncio would log the cancellation at shutdown as an unhandled error.
            with contextlib.suppress(OSError, ValueError, asyncio.CancelledError):
                lease = int(await reader.readline())
                await reader.read()
                await self._release(lease)
        finally:
            writer.close()
            self._connections -= 1
            if not self._connections:
                self._released.set()

    async def _release(self, lease: int) -> None:
        try:
            await self._client.revoke(lease)
        except SwarmError as error:  # usually because the manager has already released it
            log.debug("cannot release the leader lease", extra=fields(reason=error))
        else:
            log.info("released the leader lease after the local manager disconnected")
