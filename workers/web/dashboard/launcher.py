"""Open the dashboard port when the first link is requested. It then stays open until exit."""

import asyncio
import socket
from collections.abc import Sequence
from typing import Final

from swarmd.common.clock import Clock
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
_PRELOAD_DELAY: Final = 0.01  # long enough to send the link first


class DashboardLauncher:
    """The Engine API endpoints that create and revoke dashboard links.

    Users with a role get a separate port, so that they cannot exhaust the budgets of admins.
    """

    def __init__(self, server: Server, host: Host, user_host: Host, clock: Clock) -> None:
        self._admins = _Port(server, host, clock)
        self._users = _Port(server, user_host, clock)

    @property
    def routes(self) -> Sequence[Route]:
        """The routes that `swarmctl ui` calls."""
        path = "/swarmd/pages"
        return (
            Route("GET", path, self._describe),
            Route("POST", path, self._create),
            Route("DELETE", path, self._revoke),
        )

    def _choose_port(self, call: Call) -> "_Port":
        return self._admins if call.request.uid is None else self._users

    async def _describe(self, call: Call) -> Response:
        return json_response({"Port": self._choose_port(call).open()})

    async def _create(self, call: Call) -> Response:
        body = await call.request.json()
        if unknown := [name for name in body if name.lower() != "readonly"]:
            raise HttpError(400, f"unknown field {unknown[0]}: only ReadOnly is supported")
        permissions = Permissions(any(body.values()), call.request.uid, call.host.user)
        port = self._choose_port(call)
        link = f"http://{_LOOPBACK}:{port.open()}/?key={port.links.create(permissions)}"
        return json_response({"Link": link}, 201)

    async def _revoke(self, call: Call) -> Response:
        if call.host.is_limited:
            self._users.links.revoke_user(call.host.user)
        else:
            self._admins.links.revoke_all()
            self._users.links.revoke_all()
        return Response(status=204)


class _Port:
    """A dashboard port and the links that are valid on it."""

    def __init__(self, server: Server, host: Host, clock: Clock) -> None:
        self._server = server
        self.links = Links(clock)
        self._host = host
        self._app: App | None = None
        self._port = 0

    def open(self) -> int:
        """Start listening if necessary, and return the port number."""
        if not self._port:
            listener = socket.create_server((_LOOPBACK, 0))
            self._port = listener.getsockname()[1]
            self._server.listen(listener, self._handle)
            asyncio.get_running_loop().call_later(_PRELOAD_DELAY, self._load_app)
        return self._port

    async def _handle(self, request: Request) -> HandlerResult:
        return await self._load_app()(request)

    def _load_app(self) -> App:
        """Load the application lazily, so that gRPC is imported while the browser starts."""
        if self._app is None:
            from workers.web.dashboard.app import DashboardApp  # noqa: PLC0415

            self._app = DashboardApp(self._host, self.links)
        return self._app
