"""Something at a Docker engine's address that answers what a test gives it."""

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
}


class ScriptedEngine:
    """`answers` has status and body by the end of a path; /events stays open where it has none."""

    def __init__(self, path: Path) -> None:
        self.address = f"unix://{path}"
        self.responses = dict(VALID_RESPONSES)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while head := await reader.readuntil(b"\r\n\r\n"):
                path = head.split()[1].decode().partition("?")[0]
                found = next(
                    (self.responses[end] for end in self.responses if path.endswith(end)), None
                )
                if found is None and path.endswith("/events"):
                    writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
                    await asyncio.sleep(3600)
                status, body = found or (404, {"message": "page not found"})
                text = json.dumps(body).encode()
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n" % (status, len(text)))
                writer.write(text)
                await writer.drain()


@contextlib.asynccontextmanager
async def scripted_engine(path: Path) -> AsyncIterator[ScriptedEngine]:
    made = ScriptedEngine(path)
    server = await asyncio.start_unix_server(made.serve, path)
    try:
        yield made
    finally:
        server.close()
