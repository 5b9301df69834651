"""The built-in HTTP and TCP health checks, for host processes and containers alike."""

import asyncio
import contextlib
import errno
import os
import re
import socket
from http import HTTPStatus
from typing import Final

from swarmd.api.lifecycle.health_checks import Request
from swarmd.concurrency import time_limit
from swarmd.system.shortages import is_shortage
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.health import Processes, Result
from workers.agent.probes import ownership
from workers.agent.probes.connections import CheckError, Connector

# Informational responses, such as 103 Early Hints, can precede the final one.
_STATUS: Final = re.compile(
    rb"(?>HTTP/1\.\d 1\d\d.*?\n\r?\n)*+HTTP/1\.\d ([2-9]\d\d)\s", flags=re.DOTALL
)
_MAX_HEAD_BYTES: Final = 16384
_MAX_BODY_READS: Final = 64
_BODY_SECONDS: Final = 0.2


class Prober:
    """Examines the running tasks of this host through the kernel."""

    def __init__(self) -> None:
        self._connector = Connector()

    async def check(self, task: Processes, request: Request, seconds: float) -> Result:
        """Run a check once. Raise TemporaryError if this node is the cause of its failure."""
        port = request.port or task.port
        try:
            with contextlib.ExitStack() as cleanup:
                async with time_limit(seconds):
                    client = await self._connector.connect(task, port, cleanup)
                    if not request.path:
                        return Result(passed=True)
                    status = await _get(client, request.path, request.host or f"localhost:{port}")
                await _discard_body(client)
        except TimeoutError:
            return Result(passed=False, output=f"timed out after {seconds:g}s")
        except CheckError as error:
            return Result(passed=False, output=str(error))
        except ProcessLookupError:
            return Result(passed=False, output="this node cannot find the task's process")
        except OSError as error:
            if is_shortage(error) or error.errno in (errno.ENOENT, errno.EADDRINUSE):
                raise TemporaryError(f"cannot connect to the task: {error.strerror}") from error
            return Result(passed=False, output=f"port {port}: {os.strerror(error.errno or 0)}")
        return Result(passed=status < HTTPStatus.BAD_REQUEST, output=f"HTTP status {status}")

    async def has_exclusive_resource(self, task: Processes) -> bool:
        """Return whether the task may have a server address or lock that its replacement needs."""
        return await asyncio.to_thread(ownership.has_exclusive_resource, task)


async def _get(client: socket.socket, path: str, host: str) -> int:
    """Send a request and return the status code."""
    loop, head = asyncio.get_running_loop(), b""
    headers = f"Host: {host}\r\nUser-Agent: swarmd-health\r\nAccept: */*\r\nConnection: close\r\n"
    await loop.sock_sendall(client, f"GET {path} HTTP/1.1\r\n{headers}\r\n".encode())
    while len(head) < _MAX_HEAD_BYTES and b"HTTP/".startswith(head[:5]):
        if not (data := await loop.sock_recv(client, _MAX_HEAD_BYTES)):
            raise CheckError("the task closed the connection without a response")
        if match := _STATUS.match(head := head + data):
            return int(match[1])
    raise CheckError("the response is not HTTP/1: use --health-tcp or --health-cmd")


async def _discard_body(client: socket.socket) -> None:
    """Let the server finish, because many log an error if a client disconnects early."""
    with contextlib.suppress(OSError):
        async with time_limit(_BODY_SECONDS):
            for _ in range(_MAX_BODY_READS):
                if not await asyncio.get_running_loop().sock_recv(client, _MAX_HEAD_BYTES):
                    break
