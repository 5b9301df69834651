"""HTTP/1.1 handling for a single client connection."""

import asyncio
import contextlib
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from dataclasses import replace
from typing import Final
from urllib.parse import parse_qsl

import h11

from swarmd.common.concurrency import first_of, time_limit
from workers.common.budgets import OverBudgetError
from workers.web.http.callers import Caller
from workers.web.http.limits import Account
from workers.web.http.messages import (
    App,
    ClientDisconnectedError,
    Hijack,
    HttpError,
    Request,
    Response,
    error_response,
)

CHUNK: Final = 1 << 16
MAX_HEAD_BYTES: Final = 1 << 20  # allows for filters with hundreds of IDs, and registry tokens
_FIRST_READ_BYTES: Final = 4096
_DISCARD_SECONDS: Final = 5.0
_HEAD_SECONDS: Final = 10.0
_BODY_SECONDS: Final = 60.0
_WRITE_SECONDS: Final = 60.0
_MAX_FIELDS: Final = 100  # headers, and query parameters
_ORIGIN: Final = re.compile(r"^https?://([^/?]*)/?", re.IGNORECASE)
_NO_CONTENT: Final = 204
_Event = h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]


class Connection:
    """A client connection.

    It calls `set_idle` to report whether it is waiting for a request. The idle timeout only applies
    while it is.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        app: App,
        caller: Caller,
        set_idle: Callable[[bool], None],
        *,
        account: Account,
    ) -> None:
        self._account = account
        self._reader = reader
        self._writer = writer
        self._app = app
        self._caller = caller
        self._set_idle = set_idle
        self._is_head = False
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)

    async def serve(self) -> None:
        """Serve requests until either side closes the connection."""
        if self._caller.client:
            with contextlib.suppress(OverBudgetError):  # reported in response to its request
                self._account.authenticate(self._caller.budget, busy=False)
        with contextlib.suppress(ClientDisconnectedError, ConnectionError, TimeoutError):
            try:
                while await self._serve_one():
                    self._account.end_request()
                    self._http.start_next_cycle()
            except (HttpError, OverBudgetError) as error:
                response = error_response(error.status, str(error))
            else:
                return
            await self._send_final_error(response)

    async def _serve_one(self) -> bool:
        """Serve one request, and return whether another may follow."""
        self._set_idle(True)
        head = await self._read_head()
        self._set_idle(False)
        if not isinstance(head, h11.Request):
            return False
        self._is_head = head.method == b"HEAD"
        if self._caller.client:
            self._account.authenticate(self._caller.budget)
        with self._account.call():
            result = await self._app(self._build_request(head))
        if isinstance(result, Hijack):
            await result.handler(
                _HijackedStream(self._reader, self._writer, self._http.trailing_data[0])
            )
            return False
        # Only reads are refused at this point: a change has already been made.
        if head.method in (b"GET", b"HEAD") and isinstance(result.body, bytes):
            self._account.charge_response(len(result.body))
        await self._respond(result, omit_body=self._is_head)
        return await self._discard_body()

    async def _read_head(self) -> _Event:
        self._is_head = False
        if not self._http.trailing_data[0]:
            self._http.receive_data(await self._reader.read(_FIRST_READ_BYTES))
        else:
            await asyncio.sleep(0)  # let other clients run between pipelined requests
        try:
            async with time_limit(_HEAD_SECONDS):
                return await self._next_event()
        except TimeoutError as error:
            raise HttpError(408, f"request headers incomplete after {_HEAD_SECONDS:g} s") from error
        except h11.RemoteProtocolError as error:
            reason = f"not an HTTP request: {error!s:.200}"
            raise HttpError(error.error_status_hint, reason) from error

    def _build_request(self, head: h11.Request) -> Request:
        if len(head.headers) > _MAX_FIELDS:
            raise HttpError(431, f"too many request headers: the limit is {_MAX_FIELDS}")
        headers: dict[str, str] = {}
        for raw_name, raw_value in head.headers:
            name, value = raw_name.decode("ascii"), raw_value.decode("latin-1")
            separator = "; " if name == "cookie" else ", "
            headers[name] = headers[name] + separator + value if name in headers else value
        target = head.target.decode("latin-1")
        if origin := _ORIGIN.match(target):  # absolute form (RFC 9112, section 3.2.2)
            headers["host"], target = origin[1], "/" + target[origin.end() :]
        if not target.startswith("/") and (head.method, target) != (b"OPTIONS", "*"):
            raise HttpError(400, f"invalid request target {target[:200]!r}: must start with /")
        path, _, query = target.partition("?")
        if query.count("&") >= _MAX_FIELDS:
            raise HttpError(400, f"too many query parameters: the limit is {_MAX_FIELDS}")
        return Request(
            method=head.method.decode("ascii"),
            path=path,
            raw_query=query,
            query=dict(reversed(parse_qsl(query, keep_blank_values=True))),
            headers=headers,
            body=self._read_body(),
            caller=self._caller.name,
            client=self._caller.client,
            uid=self._caller.uid,
            authenticate=self._account.authenticate,
            defer=self._account.defer,
        )

    async def _read_body(self) -> AsyncIterator[bytes]:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _BODY_SECONDS
        while True:
            if self._http.they_are_waiting_for_100_continue:
                await self._send(h11.InformationalResponse(status_code=100, headers=[]))
            try:
                async with time_limit(deadline - loop.time()):
                    event = await self._next_event()
            except TimeoutError as error:
                reason = f"request body incomplete after {_BODY_SECONDS:g} s"
                raise HttpError(408, reason) from error
            except h11.RemoteProtocolError as error:
                reason = f"malformed request body: {error!s:.200}"
                raise HttpError(error.error_status_hint, reason) from error
            if not isinstance(event, h11.Data):
                return
            yield bytes(event.data)

    async def _next_event(self) -> _Event:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            data = await self._reader.read(CHUNK)
            if not data and self._http.their_state is not h11.IDLE:
                raise ClientDisconnectedError
            self._account.charge_request(len(data))
            self._http.receive_data(data)
        return event

    async def _respond(self, response: Response, *, omit_body: bool) -> None:
        headers, body = list(response.headers.items()), response.body
        if isinstance(body, bytes):
            if response.status != _NO_CONTENT:
                headers.append(("Content-Length", str(len(body))))
            async with time_limit(_WRITE_SECONDS):
                await self._send(h11.Response(status_code=response.status, headers=headers))
            for start in range(0, 0 if omit_body else len(body), CHUNK):
                async with time_limit(_WRITE_SECONDS):
                    await self._send(h11.Data(data=body[start : start + CHUNK]))
        else:
            await self._discard_body()
            await self._send(h11.Response(status_code=response.status, headers=headers))
            if not omit_body:
                await self._stream(body, response.abort)
        await self._send(h11.EndOfMessage())

    async def _stream(self, chunks: AsyncIterator[bytes], abort: asyncio.Event | None) -> None:
        """Send each chunk as it is produced, and close the source if the client disconnects."""
        if abort and abort.is_set():
            raise ClientDisconnectedError

        async def interrupt() -> None:
            with contextlib.suppress(OSError):
                await first_of(self._wait_disconnect(), (abort or asyncio.Event()).wait())
            raise ClientDisconnectedError

        await first_of(self._send_chunks(chunks), interrupt())

    async def _send_chunks(self, chunks: AsyncIterator[bytes]) -> None:
        try:
            async for chunk in chunks:
                await self._send(h11.Data(data=chunk))
        finally:
            if isinstance(chunks, AsyncGenerator):
                await chunks.aclose()

    async def _wait_disconnect(self) -> None:
        """Return when the client disconnects, or pipelines more than CHUNK bytes."""
        buffered = len(self._http.trailing_data[0])
        while buffered < CHUNK and (data := await self._reader.read(CHUNK - buffered)):
            self._http.receive_data(data)
            buffered += len(data)

    async def _discard_body(self) -> bool:
        """Discard the unread request body, and return whether the connection can be reused.

        Otherwise the client could block while sending the body and never read the response.
        """
        try:
            async with time_limit(_DISCARD_SECONDS):
                while self._http.their_state is h11.SEND_BODY:
                    await self._next_event()
        except (TimeoutError, h11.RemoteProtocolError):
            return False
        return self._http.their_state is h11.DONE and self._http.our_state in {
            h11.DONE,
            h11.SEND_RESPONSE,
        }

    async def _send_final_error(self, response: Response) -> None:
        """Send a final error response if that is still possible, and free the request."""
        if self._http.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            headers = {**response.headers, "Connection": "close"}
            await self._respond(replace(response, headers=headers), omit_body=self._is_head)
        self._http = h11.Connection(h11.SERVER)
        self._account.end_request()
        _HijackedStream(self._reader, self._writer, b"").write_eof()
        # Closing with unread input would reset the connection and could discard the response.
        async with time_limit(_DISCARD_SECONDS):
            while await self._reader.read(CHUNK):
                pass

    async def _send(self, event: h11.Event) -> None:
        if data := self._http.send(event):
            self._writer.write(data)
            await self._writer.drain()


class _HijackedStream:
    """A raw connection. `received` is data that was read along with the request headers."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, received: bytes
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._received = received

    async def read(self) -> bytes:
        received, self._received = self._received, b""
        return received or await self._reader.read(CHUNK)

    async def write(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()

    def write_eof(self) -> None:
        with contextlib.suppress(OSError, NotImplementedError):  # already closed, or using TLS
            self._writer.write_eof()
