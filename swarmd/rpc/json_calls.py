"""Unary calls as lines of JSON on a local socket, for commands that do not load gRPC.

    {"method": "/swarmd.v1.Programs/ListPrograms", "request": {"names": ["web"]}, "author": "eve"}
    {"response": {...}} or {"status": 5, "error": "..."}

The calls have the same handlers, roles and budgets as those of gRPC. A connection has one call at a
time.
"""

import asyncio
import json
from collections.abc import Callable
from typing import Any, Final

from google.protobuf import descriptor_pool, json_format
from google.protobuf.message_factory import GetMessageClass

from swarmd.errors import InvalidArgumentError, ResourceExhaustedError, Status, UnimplementedError
from swarmd.rpc import headers, origin
from swarmd.rpc.budgets import SMALL_CALL_BYTES, UNARY, Account
from swarmd.rpc.calls import Call, M
from swarmd.rpc.http2.connection import Limits
from swarmd.rpc.http2.frames import ProtocolError
from swarmd.rpc.http2.stream import Stream
from swarmd.rpc.limits import MAX_MESSAGE_BYTES, NO_RECEIVE_LIMIT
from swarmd.rules import json_form
from swarmd.security.identity import Peer

PREFACE: Final = b"{"
_MAX_METHOD_CHARS: Final = 256


class JsonConnection:
    """The counterpart of an HTTP/2 connection. `start` runs a call."""

    is_used = True

    def __init__(
        self,
        send: Callable[[bytes], None],
        start: Callable[[Call], None],
        peer: Peer,
        account: Account,
    ) -> None:
        self._send = send
        self._start = start
        self._peer = peer
        self._account = account
        self._buffer = bytearray()
        self._count = 0
        self._stream: Stream | None = None
        self.writable = asyncio.Event()
        self.writable.set()

    @property
    def incomplete(self) -> int | None:
        """The number of the request that is partly received, if any."""
        return self._count if self._buffer else None

    def receive(self, data: bytes) -> None:
        """Start the call once its line is complete. Raise ProtocolError for invalid input."""
        self._buffer += data
        self._account.add_bytes(len(data))
        try:
            self._check()
            if b"\n" in data:
                self._begin(_parse(self._buffer))
        except ProtocolError as error:
            self.go_away(error.code, str(error))
            raise

    def _check(self) -> None:
        if len(self._buffer) > MAX_MESSAGE_BYTES:
            raise ProtocolError(f"the request is larger than {MAX_MESSAGE_BYTES >> 20} MiB")
        if len(self._buffer) > SMALL_CALL_BYTES:
            try:
                self._account.check_bytes(0)
            except ResourceExhaustedError as error:
                raise ProtocolError(str(error)) from error
        if not self.writable.is_set() or (self._stream and not self._stream.response_ended):
            raise ProtocolError("the previous call has not ended")

    def _begin(self, line: dict[str, Any]) -> None:
        self._count += 1
        self._stream = Stream(self, self._count, send_window=0)
        metadata: list[tuple[str, str | bytes]] = [NO_RECEIVE_LIMIT]
        metadata.append(origin.encode(str(line.get("author", ""))))
        method = str(line.get("method"))[:_MAX_METHOD_CHARS]
        request = headers.Request(method, None, b"identity", metadata, len(self._buffer))
        call = _JsonCall(self._stream, request, self._peer, self._account)
        call.connection, call.fields = self, line["request"]
        self._clear_buffer()
        self._start(call)

    def _clear_buffer(self) -> None:
        self._account.add_bytes(-len(self._buffer))
        self._buffer.clear()

    def respond(self, **fields: Any) -> int:
        """Send a line, and return its size."""
        line = json.dumps(fields, separators=(",", ":")).encode() + b"\n"
        self._send(line)
        return len(line)

    def go_away(self, _code: int = 0, reason: str = "") -> None:
        if reason:
            self.respond(status=Status.INVALID_ARGUMENT, error=reason)

    def pause(self) -> None:
        self.writable.clear()

    def resume(self) -> None:
        self.writable.set()

    def close(self) -> None:
        self._clear_buffer()
        self.writable.set()
        if self._stream is not None:
            self._stream.close()

    # There are no frames, so these have nothing to do.

    def ping(self) -> None: ...

    def set_limits(self, limits: Limits) -> None: ...

    def schedule(self, stream: Stream) -> None: ...

    def grant(self, stream: Stream, size: int) -> None: ...

    def reset(self, stream: Stream, code: int) -> None: ...


def _parse(line: bytearray) -> dict[str, Any]:
    try:
        fields = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"the request is not a line of JSON: {error}") from error
    if not (isinstance(fields, dict) and isinstance(fields.get("request"), dict)):
        raise ProtocolError("the request is not a JSON object")
    return fields


class _JsonCall(Call):
    connection: JsonConnection
    fields: dict[str, Any]

    def admit(self, kind: str) -> None:
        if kind != UNARY:
            raise UnimplementedError(f"{self.method} has a stream, so it needs gRPC")
        super().admit(kind)

    async def request(self, kind: type[M]) -> M:
        try:
            return json_format.ParseDict(self.fields, kind(), ignore_unknown_fields=True)
        except json_format.ParseError as error:
            raise InvalidArgumentError(f"invalid {kind.DESCRIPTOR.name}: {error}") from error

    async def finish(self, message: bytes | None = None) -> None:
        pool: Any = descriptor_pool.Default()
        kind = GetMessageClass(pool.FindMethodByName(self.method[1:].replace("/", ".")).output_type)
        response = json_form.encode(kind.FromString(message or b""))
        self._stream.response_ended = True
        self._response_bytes = self.connection.respond(response=response)
        self._update_charge(enforce=False)
        await self.connection.writable.wait()
        self._stream.close()

    def fail(self, status: Status, message: str) -> None:
        if not (self._stream.closed or self._stream.response_ended):
            self.connection.respond(status=status, error=message)
        self._stream.response_ended = True
        self._stream.close()
