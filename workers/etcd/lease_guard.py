"""Releases the leader lease when this host's manager process ends.

While a manager leads, it keeps a connection open to this socket, on which it sent its lease ID.
When the connection ends, the lease is revoked, so after a crash the other managers need not wait
for it to expire. A manager that is only stopped (SIGSTOP) keeps its connection, and they do wait.
"""

import asyncio
import contextlib
import os
import socket
from pathlib import Path
from typing import Final

from swarmd.clock import time_limit
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.state.state_dir import PRIVATE_FILE
from swarmd.store.etcd import EtcdClient

log = get_logger(__name__)
_GRACE_SECONDS: Final = 2.0


class LeaseGuard:
    """Accepts managers' leases on its socket while `run` runs."""

    def __init__(self, path: Path, client: EtcdClient) -> None:
        self._path = path
        self._client = client
        self._open = 0
        self._none = asyncio.Event()
        self._none.set()

    async def run(self) -> None:
        self._path.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listener:
            # A umask would also apply to etcd, which another task starts at the same time.
            os.fchmod(listener.fileno(), PRIVATE_FILE)
            listener.bind(str(self._path))
            async with await asyncio.start_unix_server(self._take, sock=listener) as server:
                await server.serve_forever()

    async def wait_released(self) -> None:
        """Return once no manager leads here, or after a grace: a leader that ends comes first."""
        with contextlib.suppress(TimeoutError):
            async with time_limit(_GRACE_SECONDS):
                await self._none.wait()

    async def _take(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open += 1
        self._none.clear()
        try:
            # Cancelled at the end of this worker: asyncio would log that as an error of its own.
            with contextlib.suppress(OSError, ValueError, asyncio.CancelledError):
                lease = int(await reader.readline())
                await reader.read()
                await self._release(lease)
        finally:
            writer.close()
            self._open -= 1
            if not self._open:
                self._none.set()

    async def _release(self, lease: int) -> None:
        try:
            await self._client.revoke(lease)
        except SwarmError as error:  # usually it was released already
            log.debug("cannot release the leader lease", extra=fields(reason=error))
        else:
            log.info("the leading manager on this host ended: released its leader lease")
