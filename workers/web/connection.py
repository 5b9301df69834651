"""One client's connection: HTTP/1.1 by h11 between its bytes and an application."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from typing import Final
from urllib.parse import parse_qsl

import h11

from swarmd import logs
from swarmd.clock import time_limit
from workers.web.http import (
    App,
    ClientLeftError,
    HttpError,
    Request,
    Response,
    TakenOver,
    error_response,
)

log = logs.get_logger(__name__)
CHUNK: Final = 1 << 16
LONGEST_HEAD: Final = 1 << 20  # a filter with hundreds of ids, a registry's token
_REST_SECONDS: Final = 5.0
_SILENCE_SECONDS: Final = 60.0
_NO_CONTENT: Final = 204
_Event = (
    h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]
)  # the first never leaves this file's loop


class Connection:
    """`idle` is called with whether it waits for a request; nobody is cut off while it does not."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        app: App,
        caller: str,
        idle: Callable[[bool], None],
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._app = app
        self._caller = caller
        self._idle = idle
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=LONGEST_HEAD)

    async def serve(self) -> None:
        """Answer one request after the other until either side wants no more."""
        with contextlib.suppress(ClientLeftError, ConnectionError):
            while await self._serve_one():
                self._http.start_next_cycle()

    async def _serve_one(self) -> bool:
        """Whether another request may follow."""
        self._idle(True)
        try:
            head = await self._next_event()
        except h11.RemoteProtocolError as error:
            self._idle(False)
            await self._refuse(error)
            return False
        self._idle(False)
        if not isinstance(head, h11.Request):
            return False
        answer = await self._app(self._request(head))
        if isinstance(answer, TakenOver):
            await answer.talk(_Wire(self._reader, self._writer, self._http.trailing_data[0]))
            return False
        await self._respond(answer, headless=head.method == b"HEAD")
        return await self._read_rest()

    def _request(self, head: h11.Request) -> Request:
        path, _, query = head.target.decode("latin-1").partition("?")
        pairs = parse_qsl(query, keep_blank_values=True)
        return Request(
            method=head.method.decode("ascii"),
            path=path,
            raw_query=query,
            query=dict(reversed(pairs)),
            headers={name.decode("ascii"): text.decode("latin-1") for name, text in head.headers},
            body=self._body(),
            caller=self._caller,
        )

    async def _body(self) -> AsyncIterator[bytes]:
        while True:
            if self._http.they_are_waiting_for_100_continue:
                await self._send(h11.InformationalResponse(status_code=100, headers=[]))
            try:
                async with time_limit(_SILENCE_SECONDS):
                    event = await self._next_event()
            except TimeoutError as error:
                reason = f"nothing more of the request's body came for {_SILENCE_SECONDS:g} s"
                raise HttpError(408, reason) from error
            except h11.RemoteProtocolError as error:
                reason = f"the request's body is not sound HTTP: {error}"
                raise HttpError(error.error_status_hint, reason) from error
            if not isinstance(event, h11.Data):
                return
            yield bytes(event.data)

    async def _next_event(self) -> _Event:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            data = await self._reader.read(CHUNK)
            if not data and self._http.their_state is not h11.IDLE:
                raise ClientLeftError
            self._http.receive_data(data)
        return event

    async def _respond(self, response: Response, *, headless: bool) -> None:
        headers, body = list(response.headers.items()), response.body
        if isinstance(body, bytes):
            if response.status != _NO_CONTENT:
                headers.append(("Content-Length", str(len(body))))
            await self._send(h11.Response(status_code=response.status, headers=headers))
            if body and not headless:
                await self._send(h11.Data(data=body))
        else:
            await self._read_rest()
            await self._send(h11.Response(status_code=response.status, headers=headers))
            if not headless:
                await self._stream(body)
        await self._send(h11.EndOfMessage())

    async def _stream(self, parts: AsyncIterator[bytes]) -> None:
        """Send each part as it comes; a client that leaves ends their source at once."""
        sending = asyncio.create_task(self._send_parts(parts))
        leaving = asyncio.create_task(self._wait_left())
        try:
            await asyncio.wait([sending, leaving], return_when=asyncio.FIRST_COMPLETED)
            if not sending.done():
                raise ClientLeftError
            sending.result()
        finally:
            for task in (sending, leaving):
                task.cancel()
            await asyncio.gather(sending, leaving, return_exceptions=True)

    async def _send_parts(self, parts: AsyncIterator[bytes]) -> None:
        try:
            async for part in parts:
                await self._send(h11.Data(data=part))
        finally:
            if isinstance(parts, AsyncGenerator):
                await parts.aclose()

    async def _wait_left(self) -> None:
        """Return when the client has closed; a request that it sends ahead waits its turn."""
        ahead = 0
        while ahead < LONGEST_HEAD and (data := await self._reader.read(CHUNK)):
            self._http.receive_data(data)
            ahead += len(data)
        if ahead >= LONGEST_HEAD:
            await asyncio.Event().wait()

    async def _read_rest(self) -> bool:
        """Let go of a body that nobody wanted; whether it ended, so that a request can follow.

        Without that, the client could not write on, and would never read the answer.
        """
        try:
            async with time_limit(_REST_SECONDS):
                while self._http.their_state is h11.SEND_BODY:
                    await self._next_event()
        except (TimeoutError, h11.RemoteProtocolError):
            return False
        return self._http.their_state is h11.DONE and self._http.our_state in {
            h11.DONE,
            h11.SEND_RESPONSE,
        }

    async def _refuse(self, error: h11.RemoteProtocolError) -> None:
        """Say what is wrong with these bytes, where they still leave room for an answer."""
        if self._http.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            status = error.error_status_hint
            await self._respond(
                error_response(status, f"not an HTTP request: {error}"), headless=False
            )

    async def _send(self, event: h11.Event) -> None:
        if data := self._http.send(event):
            self._writer.write(data)
            await self._writer.drain()


class _Wire:
    """The connection as plain bytes; `received` are those that were read with the head."""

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

    def end(self) -> None:
        with contextlib.suppress(OSError, NotImplementedError):  # it is closed; TLS has no such end
            self._writer.write_eof()
