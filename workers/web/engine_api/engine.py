"""A client and proxy for the Docker Engine on this host."""

import asyncio
import contextlib
import json
import re
from collections.abc import AsyncGenerator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import urlencode, urlsplit

from swarmd.common.concurrency import background, time_limit
from swarmd.config import NodeConfig
from swarmd.errors import UnavailableError
from swarmd.rpc.unix_http import UnixConnection
from workers.common.engine_stream import EngineAddress, EngineStream
from workers.web.http.messages import Hijack, HttpError, RawStream, Request

_SOCKET: Final = Path("/var/run/docker.sock")
_SCHEMES: Final = frozenset({"unix", "tcp", "http"})
_TIMEOUT: Final = 30.0
_REGISTRY_THREADS: Final = 4
_EXCHANGE_TIMEOUT: Final = 900.0  # computing sizes or populating a volume can take minutes
_VERSIONED_PATH: Final = re.compile(r"/v([\d.]+)(/.*)")


class EngineClient:
    """A Docker Engine client. Methods raise UnavailableError if the engine is unreachable."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._endpoint = EngineAddress(address)
        self._versions: list[str] | None = None
        self._registry_threads = ThreadPoolExecutor(_REGISTRY_THREADS)

    @classmethod
    def from_config(cls, config: NodeConfig) -> Self | None:
        """Return a client for the engine that the agent uses, or None if there is none."""
        addresses = [
            address for address in config.engine_addr if urlsplit(address).scheme in _SCHEMES
        ]
        if not config.engine_addr and _SOCKET.is_socket():
            addresses = [f"unix://{_SOCKET}"]
        return cls(addresses[0]) if addresses else None

    async def request(
        self, method: str, path: str, body: Any = None, *, seconds: float = _TIMEOUT
    ) -> tuple[int, Any]:
        """Send a non-streaming request, and return the status and JSON body."""
        try:
            return await asyncio.to_thread(self._request_blocking, method, path, body, seconds, {})
        except (OSError, HTTPException, ValueError) as error:
            raise self._unavailable_error(error) from error

    async def query_registry(
        self, method: str, path: str, body: Any, headers: Mapping[str, str]
    ) -> tuple[int, Any]:
        """Send a request that waits for a registry, which must not occupy the shared threads."""
        send = partial(self._request_blocking, method, path, body, _TIMEOUT, headers)
        try:
            return await asyncio.get_running_loop().run_in_executor(self._registry_threads, send)
        except (OSError, HTTPException, ValueError) as error:
            raise self._unavailable_error(error) from error

    async def fetch(self, method: str, path: str, body: Any = None) -> Any:
        """Return the JSON of a successful response, or raise the engine's error as HttpError."""
        status, value = await self.request(method, path, body)
        if status >= HTTPStatus.BAD_REQUEST:
            raise HttpError(status, str(value.get("message") if isinstance(value, dict) else value))
        return value

    async def proxy(self, request: Request) -> Hijack:
        """Relay a request to the engine as raw bytes, so that streams and upgrades work."""
        path = await self._adapt_path(request.path)
        return Hijack(partial(_relay, await self._open(), _encode_head(request, path)))

    async def exchange(self, request: Request, body: Any = None) -> tuple[int, Any]:
        """Send a client's request with a new body, and return the status and JSON response."""
        target = await self._adapt_path(request.path) + request.query_suffix
        dict(request.query)  # marks the parameters as used
        method = "GET" if request.method == "HEAD" else request.method
        return await self.request(method, target, body, seconds=_EXCHANGE_TIMEOUT)

    async def _adapt_path(self, path: str) -> str:
        if versioned := _VERSIONED_PATH.fullmatch(path):
            return f"/v{await self._negotiate_version(versioned[1])}{versioned[2]}"
        return path

    async def events(self, query: Mapping[str, str], version: str) -> AsyncGenerator[Any, None]:
        """Yield the engine's events until it ends the stream."""
        version = await self._negotiate_version(version)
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
            raise self._unavailable_error(error) from error

    async def _open(self) -> EngineStream:
        try:
            async with time_limit(_TIMEOUT):
                return await self._endpoint.connect()
        except OSError as error:
            raise self._unavailable_error(error) from error

    def _request_blocking(
        self, method: str, path: str, body: Any, seconds: float, extra: Mapping[str, str]
    ) -> tuple[int, Any]:
        with contextlib.closing(self._create_connection()) as connection:
            connection.timeout = seconds
            headers = {"Content-Type": "application/json"} if body is not None else {}
            data = json.dumps(body) if body is not None else None
            connection.request(method, path, data, {**headers, **extra})
            response = connection.getresponse()
            text = response.read()
            return response.status, json.loads(text) if text.strip() else None

    def _create_connection(self) -> HTTPConnection:
        url, port = self._endpoint.url, self._endpoint.port
        if url.scheme == "unix":
            return UnixConnection(url.path)
        if tls := self._endpoint.tls:
            return HTTPSConnection(url.hostname or "", port, timeout=_TIMEOUT, context=tls)
        return HTTPConnection(url.hostname or "", port, timeout=_TIMEOUT)

    async def _negotiate_version(self, version: str) -> str:
        """Return the closest API version that the engine accepts."""
        if self._versions is None:
            info = await self.fetch("GET", "/version") or {}
            self._versions = [str(info.get(key, "1.24")) for key in ("MinAPIVersion", "ApiVersion")]
        return sorted([version, *self._versions], key=lambda text: [*map(int, text.split("."))])[1]

    def _unavailable_error(self, error: Exception) -> UnavailableError:
        return UnavailableError(f"cannot reach the Docker Engine at {self.address}: {error}")


def _encode_head(request: Request, path: str) -> bytes:
    """Encode the request head for a connection that serves only this request."""
    headers = dict(request.headers)
    if "upgrade" not in headers:
        headers["connection"] = "close"
    lines = [f"{request.method} {path}{request.query_suffix} HTTP/1.1"]
    lines += [f"{name}: {text}" for name, text in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("latin-1")


async def _relay(engine: EngineStream, head: bytes, client: RawStream) -> None:
    """Copy data in both directions. Either side may half-close, as `docker exec -i` does."""

    async def upload() -> None:
        with contextlib.suppress(OSError):
            await engine.write(head)
            with contextlib.suppress(ConnectionError):
                while data := await client.read():
                    await engine.write(data)
            engine.write_eof()

    with contextlib.closing(engine):
        async with background(upload()):
            while data := await engine.read():
                await client.write(data)
            client.write_eof()
