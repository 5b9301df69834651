"""The request and response types that handlers use."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

MAX_JSON_BYTES: Final = 4 << 20  # the same as the manager's message size limit
_JSON: Final = "application/json"


class HttpError(Exception):
    """An error that is returned to the client with an HTTP status and a message."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class ClientDisconnectedError(Exception):
    """The client disconnected before the request or the response was complete."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """An HTTP request.

    `path` is still percent-encoded. If a query parameter is repeated, its first value is used.
    `body` is a stream that can be consumed only once, either directly or through `read` or `json`.
    """

    method: str
    path: str
    raw_query: str = ""
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)  # names in lower case
    body: AsyncIterator[bytes]
    caller: str = ""  # the client's identity, for logging
    client: str = ""  # its process or certificate
    uid: int | None = None  # on a user socket, the user whose roles apply
    authenticate: Callable[[str], None] = lambda _: None
    """Give the connection the budgets of this authenticated client. Raises OverBudgetError."""
    defer: Callable[[Callable[[], object]], None] = lambda _: None
    """Run a callback when the response, stream or hijacked connection has ended."""

    @property
    def query_suffix(self) -> str:
        """The raw query string with its leading "?", or "" if there is none."""
        return f"?{self.raw_query}" if self.raw_query else ""

    async def read(self, max_bytes: int = MAX_JSON_BYTES) -> bytes:
        """Read the entire body. Raises HttpError 413 as soon as it exceeds `max_bytes`."""
        data = bytearray()
        async for chunk in self.body:
            data += chunk
            if len(data) > max_bytes:
                raise HttpError(413, f"request body exceeds {max_bytes} bytes")
        return bytes(data)

    async def json(self) -> Any:
        """Parse the body as a JSON object. As in Docker, an empty body is an empty object."""
        content_type = self.headers.get("content-type", "")
        if (encoding := self.headers.get("content-encoding", "identity")) != "identity":
            raise HttpError(415, f"unsupported Content-Encoding {encoding}: send plain JSON")
        data = await self.read()
        if not data.strip():
            return {}
        if content_type.partition(";")[0].strip().lower() not in {"", _JSON}:
            reason = f"unsupported Content-Type header ({content_type}): must be '{_JSON}'"
            raise HttpError(400, reason)
        try:
            body = json.loads(data)
        except (ValueError, RecursionError) as error:
            raise HttpError(400, f"invalid JSON: {error}") from error
        if not isinstance(body, dict | None):
            raise HttpError(400, "invalid JSON: the request body must be an object")
        return body or {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    """An HTTP response. If the body is an iterator, each chunk is sent immediately."""

    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | AsyncIterator[bytes] = b""
    abort: asyncio.Event | None = None
    """An event that ends a streamed body by closing the connection."""


class RawStream(Protocol):
    """The raw bytes of a client connection, starting after the request headers."""

    async def read(self) -> bytes:
        """Return the next bytes, or b"" once the client has closed its writing side."""

    async def write(self, data: bytes) -> None:
        """Send data, waiting if the client is slow to read."""

    def write_eof(self) -> None:
        """Close the writing side. The client can still send data."""


@dataclass(frozen=True, slots=True)
class Hijack:
    """A result that gives `handler` exclusive use of the connection until it returns."""

    handler: Callable[[RawStream], Awaitable[None]]


HandlerResult = Response | Hijack
App = Callable[[Request], Awaitable[HandlerResult]]


def json_response(value: Any, status: int = 200) -> Response:
    """Return a response with compact JSON and a trailing newline, as Docker does."""
    return encoded_json_response(encode_json(value), status)


def encode_json(value: Any) -> bytes:
    """Return compact JSON in UTF-8."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="replace")


def encoded_json_response(body: bytes, status: int = 200) -> Response:
    """Return a response for JSON that is already encoded."""
    return Response(status=status, headers={"Content-Type": _JSON}, body=body + b"\n")


def error_response(status: int, message: str) -> Response:
    """Return an error response in Docker's format."""
    return json_response({"message": message}, status)
