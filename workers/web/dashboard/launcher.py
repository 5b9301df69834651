"""The page's port on loopback: it is open from the first link on, until the worker ends."""

import asyncio
import socket
from collections.abc import Sequence
from typing import Final

from swarmd.clock import Clock
from workers.web.dashboard.links import Links, Permissions
from workers.web.host import Host
from workers.web.http.messages import (
    App,
    HandlerResult,
    HttpError,
    Request,
    Response,
    json_response,
)
from workers.web.http.routes import Call, Route
from workers.web.http.server import Server

_LOOPBACK: Final = "127.0.0.1"
_SOON_SECONDS: Final = 0.01  # once the link is on its way


class DashboardLauncher:
    """Links to one page, of one worker."""

    def __init__(self, server: Server, host: Host, clock: Clock) -> None:
        self._server = server
        self._links = Links(clock)
        self._host = host
        self._app: App | None = None
        self._port = 0

    @property
    def routes(self) -> Sequence[Route]:
        """What `swarmctl ui` asks of the Engine API's socket."""
        path = "/swarmd/pages"
        return Route("POST", path, self._create), Route("DELETE", path, self._end)

    async def _create(self, call: Call) -> Response:
        given = await call.request.json()
        if unknown := [name for name in given if name.lower() != "readonly"]:
            raise HttpError(400, f"unknown field {unknown[0]}: only ReadOnly is supported")
        read_only = any(given.values())
        return json_response({"Link": self._link(Permissions(read_only))}, 201)

    async def _end(self, _: Call) -> Response:
        self._links.revoke_all()
        return Response(status=204)

    def _link(self, rights: Permissions) -> str:
        if not self._port:
            listener = socket.create_server((_LOOPBACK, 0))
            self._port = listener.getsockname()[1]
            self._server.listen(listener, self._answer)
            asyncio.get_running_loop().call_later(_SOON_SECONDS, self._load)
        return f"http://{_LOOPBACK}:{self._port}/?key={self._links.create(rights)}"

    async def _answer(self, request: Request) -> HandlerResult:
        return await self._load()(request)

    def _load(self) -> App:
        """The application brings in gRPC. That is imported while the browser starts."""
        if self._app is None:
            from workers.web.dashboard.app import DashboardApp  # noqa: PLC0415

            self._app = DashboardApp(self._host, self._links)
        return self._app
