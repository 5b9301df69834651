"""A request and its response, as handlers see them; nothing here knows of sockets."""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

MAX_JSON_BYTES: Final = 4 << 20  # a manager takes no larger message either
_JSON: Final = "application/json"


class HttpError(Exception):
    """The request is refused with this status; the text is a sentence for who sent it."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class ClientDisconnectedError(Exception):
    """The client closed its connection, or broke off in the middle of a request."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """`path` is still percent-encoded; of a key that stands twice in the query, the first counts.

    `body` comes as the client sends it, and can be read once: whole by `read` and `json`.
    """

    method: str
    path: str
    raw_query: str = ""
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)  # names in lower case
    body: AsyncIterator[bytes]
    caller: str = ""  # who is at the other end, for the journal
    authenticate: Callable[[str], None] = lambda _: None
    """Give the connection the budgets of this authenticated client. Raises OverBudgetError."""

    @property
    def query_suffix(self) -> str:
        """The query as it came, to be put behind another path."""
        return f"?{self.raw_query}" if self.raw_query else ""

    async def read(self, max_bytes: int = MAX_JSON_BYTES) -> bytes:
        """The whole body; raises HttpError 413 as soon as it is longer than `most` bytes."""
        data = bytearray()
        async for part in self.body:
            data += part
            if len(data) > max_bytes:
                raise HttpError(413, f"the request's body is longer than {max_bytes} bytes")
        return bytes(data)

    async def json(self) -> Any:
        """The body, by Docker's rules: an empty one is an empty object."""
        kind = self.headers.get("content-type", "")
        if (encoding := self.headers.get("content-encoding", "identity")) != "identity":
            raise HttpError(415, f"unsupported Content-Encoding {encoding}: send plain JSON")
        data = await self.read()
        if not data.strip():
            return {}
        if kind.partition(";")[0].strip().lower() not in {"", _JSON}:
            reason = f"unsupported Content-Type header ({kind}): must be '{_JSON}'"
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
    """Without a body that is bytes, it is streamed: each part is sent as soon as it comes."""

    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | AsyncIterator[bytes] = b""


class RawStream(Protocol):
    """A client's connection as plain bytes, from the end of the request's head on."""

    async def read(self) -> bytes:
        """What comes next; empty once the client has closed its writing side."""

    async def write(self, data: bytes) -> None:
        """Send this, and wait while the client is behind."""

    def write_eof(self) -> None:
        """Close our writing side; the client may go on writing."""


@dataclass(frozen=True, slots=True)
class Hijack:
    """In place of a response: `talk` has the connection for itself, until it returns."""

    handler: Callable[[RawStream], Awaitable[None]]


HandlerResult = Response | Hijack
App = Callable[[Request], Awaitable[HandlerResult]]


def json_response(value: Any, status: int = 200) -> Response:
    """The value as Docker writes it: dense, and with a newline at its end."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return Response(
        status=status, headers={"Content-Type": _JSON}, body=text.encode(errors="replace") + b"\n"
    )


def error_response(status: int, message: str) -> Response:
    """An error in the shape that every Docker client reads."""
    return json_response({"message": message}, status)
