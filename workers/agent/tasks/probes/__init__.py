"""The built-in HTTP and TCP health checks, for host processes and containers alike."""

import asyncio
import contextlib
import errno
import os
import socket
from collections.abc import Callable
from http import HTTPStatus
from typing import Final

import h11

from swarmd.common.concurrency import time_limit
from swarmd.rules.lifecycle.health_checks import Request
from swarmd.system.processes.shortages import is_shortage
from workers.agent.executors.errors import TemporaryError
from workers.agent.executors.health import Processes, Result
from workers.agent.tasks.probes import acceptance, ownership
from workers.agent.tasks.probes.connections import CheckError, Connector

_HEADERS: Final = (("User-Agent", "swarmd-health"), ("Accept", "*/*"), ("Connection", "close"))
_MAX_HEAD_BYTES: Final = 65536
_MAX_BODY_READS: Final = 32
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
                    host = request.host or f"localhost:{port}"
                    status = await _get(client, request, host)
                await _discard_body(client)
        except TimeoutError:
            return Result(passed=False, output=f"timed out after {seconds:g}s")
        except CheckError as error:
            return Result(passed=False, output=str(error))
        except ProcessLookupError:
            return Result(passed=False, output="swarmd cannot find the program's process")
        except OSError as error:
            if is_shortage(error) or error.errno in (errno.ENOENT, errno.EADDRINUSE):
                raise TemporaryError(f"cannot connect to the program: {error.strerror}") from error
            was_accepted = error.errno in (errno.ECONNRESET, errno.EPIPE)
            output = f"port {port}: {os.strerror(error.errno or 0)}"
            return Result(passed=was_accepted and not request.path, output=output)
        return _judge(status, host)

    async def check_socket(
        self, task: Processes, request: Request, seconds: float, trusts_unknown: Callable[[], bool]
    ) -> Result:
        """Like `check`, for a socket that the node holds and that other tasks may share."""
        assert request.socket is not None
        problem = f"the program accepted no connection on {request.socket} within {seconds:g}s"
        try:
            with contextlib.ExitStack() as cleanup:
                async with time_limit(seconds):
                    client = await acceptance.connect_to_task(
                        task, request.socket, trusts_unknown=trusts_unknown
                    )
                    cleanup.callback(acceptance.hang_up, client)
                    if not request.path:
                        return Result(passed=True)
                    problem = f"timed out after {seconds:g}s"
                    host = request.host or f"localhost:{request.port}".removesuffix(":0")
                    status = await _get(client, request, host)
                await _discard_body(client)
        except TimeoutError:
            return Result(passed=False, output=problem)
        except CheckError as error:
            return Result(passed=False, output=str(error))
        except OSError as error:
            if is_shortage(error):
                raise TemporaryError(f"cannot connect to the program: {error.strerror}") from error
            return Result(passed=False, output=f"socket {request.socket}: {error.strerror}")
        return _judge(status, host)

    async def listeners(self, task: Processes) -> ownership.Listeners:
        return await asyncio.to_thread(ownership.listeners, task)

    async def has_exclusive_resource(self, task: Processes) -> bool:
        """Return whether the task may have a server address or lock that its replacement needs."""
        return await asyncio.to_thread(ownership.has_exclusive_resource, task)


def _judge(status: int, host: str) -> Result:
    output = f"HTTP status {status}"
    if status == HTTPStatus.BAD_REQUEST:  # as from Django, for a name outside ALLOWED_HOSTS
        output += f" for the host {host}; set health_host to a name that the program accepts"
        return Result(passed=False, output=output, is_advice=True)
    return Result(passed=status < HTTPStatus.BAD_REQUEST, output=output)


async def _get(client: socket.socket, request: Request, host: str) -> int:
    """Send a request and return the status code."""
    loop, http = asyncio.get_running_loop(), h11.Connection(h11.CLIENT, _MAX_HEAD_BYTES)
    headers = [("Host", host), *_HEADERS]
    if request.is_forwarded:
        headers.append(("X-Forwarded-Proto", "https"))
    head = h11.Request(method="GET", target=request.path, headers=headers)
    await loop.sock_sendall(client, http.send(head))
    received = 0
    with contextlib.suppress(h11.RemoteProtocolError):
        while not isinstance(event := http.next_event(), h11.Response):
            if event is h11.NEED_DATA:
                if received >= _MAX_HEAD_BYTES:
                    break
                if not (data := await loop.sock_recv(client, 4096)):
                    raise CheckError("the program closed the connection without an HTTP response")
                received += len(data)
                http.receive_data(data)
                await asyncio.sleep(0)  # A flood of 1xx responses must not delay other tasks.
        else:
            return event.status_code
    raise CheckError("the response is not HTTP/1: use --health-tcp or --health-cmd")


async def _discard_body(client: socket.socket) -> None:
    """Let the server finish, because many log an error if a client disconnects early."""
    with contextlib.suppress(OSError):
        async with time_limit(_BODY_SECONDS):
            for _ in range(_MAX_BODY_READS):
                if not await asyncio.get_running_loop().sock_recv(client, _MAX_HEAD_BYTES):
                    break
