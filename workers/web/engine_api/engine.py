"""The Docker Engine of this host: what is its own is passed on to it as it is.

engine = Engine.of(config)                       # None where this node uses none
return await engine.take_over(call)              # the client talks to it from here on
status, value = await engine.ask("GET", "/info") # … or its answer is one part of ours
"""

import asyncio
import contextlib
import json
import os
import re
import ssl
from collections.abc import AsyncGenerator, Mapping
from functools import cached_property, partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import urlencode, urlsplit

from swarmd.clock import time_limit
from swarmd.config import NodeConfig
from swarmd.errors import UnavailableError
from swarmd.rpc.unix_http import UnixConnection
from workers.web.engine_api.engine_stream import EngineStream
from workers.web.http.messages import Hijack, HttpError, RawStream, Request

_SOCKET: Final = Path("/var/run/docker.sock")
_SCHEMES: Final = frozenset({"unix", "tcp", "http"})
_SECONDS: Final = 30.0
_PATH: Final = re.compile(r"/v([\d.]+)(/.*)")


class EngineClient:
    """One engine; `ask` and `take_over` raise UnavailableError where it does not answer."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._parts = urlsplit(address)
        self._versions: list[str] | None = None

    @classmethod
    def from_config(cls, config: NodeConfig) -> Self | None:
        """The first that the node has, or the one of this host, as its agent uses it."""
        given = [one for one in config.engine_addr if urlsplit(one).scheme in _SCHEMES]
        if not config.engine_addr and _SOCKET.is_socket():
            given = [f"unix://{_SOCKET}"]
        return cls(given[0]) if given else None

    async def request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """The status and the JSON of an answer that ends; the path is one without a version."""
        try:
            return await asyncio.to_thread(self._ask, method, path, body)
        except (OSError, HTTPException, ValueError) as error:
            raise self._silent(error) from error

    async def fetch(self, method: str, path: str) -> Any:
        """Return the JSON of a successful response, or raise the engine's error as HttpError."""
        status, value = await self.request(method, path)
        if status >= HTTPStatus.BAD_REQUEST:
            raise HttpError(status, str(value.get("message") if isinstance(value, dict) else value))
        return value

    async def proxy(self, request: Request) -> Hijack:
        """Have the engine answer this request, whatever comes of it: a stream, an upgrade."""
        path = request.path
        if versioned := _PATH.fullmatch(path):
            path = f"/v{await self._supported(versioned[1])}{versioned[2]}"
        return Hijack(partial(_relay, await self._open(), _head(request, path)))

    async def events(self, query: Mapping[str, str], version: str) -> AsyncGenerator[Any, None]:
        """Yield the engine's events until it ends the stream."""
        version = await self._supported(version)
        target = f"/v{version}/events?{urlencode(query)}"
        try:
            with contextlib.closing(await self._open()) as stream:
                # HTTP/1.0 makes the engine send plain lines instead of chunks.
                await stream.write(f"GET {target} HTTP/1.0\r\nHost: docker\r\n\r\n".encode())
                lines = stream.lines()
                if b" 200" not in (status := await anext(lines, b"")):
                    raise UnavailableError(f"the Docker Engine rejected {target}: {status!r}")
                async for line in lines:
                    if line.startswith(b"{"):  # not a header
                        yield json.loads(line)
        except (OSError, ValueError) as error:
            raise self._silent(error) from error

    async def _open(self) -> EngineStream:
        try:
            async with time_limit(_SECONDS), contextlib.AsyncExitStack() as on_failure:
                reader, writer = await (
                    asyncio.open_unix_connection(self._parts.path)
                    if self._parts.scheme == "unix"
                    else asyncio.open_connection(self._parts.hostname, self._port)
                )
                stream = EngineStream(reader, writer)
                on_failure.callback(stream.close)
                if self._tls:
                    await stream.start_tls(self._tls, self._parts.hostname)
                on_failure.pop_all()
        except OSError as error:
            raise self._silent(error) from error
        return stream

    @property
    def _port(self) -> int:
        return self._parts.port or (2376 if self._tls else 2375)

    @cached_property
    def _tls(self) -> ssl.SSLContext | None:
        """Read DOCKER_TLS_VERIFY and DOCKER_CERT_PATH as the agent's Docker SDK does."""
        verify, path = os.environ.get("DOCKER_TLS_VERIFY"), os.environ.get("DOCKER_CERT_PATH")
        if self._parts.scheme != "tcp" or not (verify or path):
            return None
        directory = Path(path) if path else Path.home() / ".docker"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
            if verify:
                context.load_verify_locations(directory / "ca.pem")
            else:
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        except OSError as error:
            raise UnavailableError(
                f"cannot load ca.pem, cert.pem and key.pem from {directory}: {error};"
                " check DOCKER_CERT_PATH"
            ) from error
        return context

    def _ask(self, method: str, path: str, body: Any) -> tuple[int, Any]:
        with contextlib.closing(self._connection()) as connection:
            headers = {"Content-Type": "application/json"} if body is not None else {}
            data = json.dumps(body) if body is not None else None
            connection.request(method, path, data, headers)
            answer = connection.getresponse()
            text = answer.read()
            return answer.status, json.loads(text) if text.strip() else None

    def _connection(self) -> HTTPConnection:
        if self._parts.scheme == "unix":
            return UnixConnection(self._parts.path)
        host = self._parts.hostname or ""
        if self._tls:
            return HTTPSConnection(host, self._port, timeout=_SECONDS, context=self._tls)
        return HTTPConnection(host, self._port, timeout=_SECONDS)

    async def _supported(self, version: str) -> str:
        """Return the closest API version that the engine accepts."""
        if self._versions is None:
            facts = await self.fetch("GET", "/version") or {}
            self._versions = [
                str(facts.get(key, "1.24")) for key in ("MinAPIVersion", "ApiVersion")
            ]
        return sorted([version, *self._versions], key=lambda text: [*map(int, text.split("."))])[1]

    def _silent(self, error: Exception) -> UnavailableError:
        return UnavailableError(f"the Docker Engine at {self.address} does not answer: {error}")


def _head(request: Request, path: str) -> bytes:
    """Encode the request head for a connection that serves only this request."""
    headers = dict(request.headers)
    if "upgrade" not in headers:
        headers["connection"] = "close"
    lines = [f"{request.method} {path}{request.query_suffix} HTTP/1.1"]
    lines += [f"{name}: {text}" for name, text in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("latin-1")


async def _relay(engine: EngineStream, head: bytes, client: RawStream) -> None:
    """Copy both ways; either side may end its half, as `docker exec -i` does, and still read."""

    async def ask() -> None:
        await engine.write(head)
        with contextlib.suppress(ConnectionError):
            while data := await client.read():
                await engine.write(data)
        engine.write_eof()

    asking = asyncio.create_task(ask())
    try:
        while data := await engine.read():
            await client.write(data)
        client.write_eof()
    finally:
        asking.cancel()
        engine.close()
        with contextlib.suppress(asyncio.CancelledError, OSError):
            await asking
