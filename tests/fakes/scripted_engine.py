"""A fake Docker Engine API that returns the responses set by the test."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

VALID_RESPONSES: Mapping[str, tuple[int, object]] = {
    "/version": (200, {"ApiVersion": "1.41"}),
    "/info": (200, {"SecurityOptions": [], "Labels": ["disk=ssd"]}),
    "/containers/json": (200, []),
    "/plugins": (200, []),
    "/volumes": (200, {"Volumes": None}),
}


class ScriptedEngine:
    """A server whose `responses` map path suffixes to (status, body).

    A request for /events stays open unless it has a response.
    """

    def __init__(self, path: Path) -> None:
        self.address = f"unix://{path}"
        self.responses = dict(VALID_RESPONSES)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                path = head.split()[1].decode().partition("?")[0]
                response = next(
                    (self.responses[suffix] for suffix in self.responses if path.endswith(suffix)),
                    None,
                )
                if response is None and path.endswith("/events"):
                    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                    await asyncio.sleep(3600)
                status, body = response or (404, {"message": "page not found"})
                text = json.dumps(body).encode()
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(text)))
                writer.write(text)
                await writer.drain()


@contextlib.asynccontextmanager
async def scripted_engine(path: Path) -> AsyncIterator[ScriptedEngine]:
    engine = ScriptedEngine(path)
    server = await asyncio.start_unix_server(engine.serve, path)
    try:
        yield engine
    finally:
        server.close()
