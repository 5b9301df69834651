"""Open the dashboard port when the first link is requested, and keep it open across a restart."""

import asyncio
import json
import socket
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from swarmd.common.clock import Clock
from swarmd.ipc.dashboard_handover import Handover, exchange
from swarmd.state.state_dir import StateDir
from workers.web.dashboard.links import Links, Permissions
from workers.web.host import Host
from workers.web.http.messages import HandlerResult, HttpError, Request, Response, json_response
from workers.web.http.routes import Call, Route
from workers.web.http.server import Server

if TYPE_CHECKING:
    from workers.web.dashboard.app import DashboardApp

_LOOPBACK: Final = "127.0.0.1"
_PRELOAD_DELAY: Final = 0.01  # long enough to send the link first
_LAST_WRITE_SECONDS: Final = 0.05


class DashboardLauncher:
    """The Engine API endpoints that create and revoke dashboard links.

    Users with a role get a separate port, so that they cannot exhaust the budgets of admins.
    """

    def __init__(self, server: Server, host: Host, user_host: Host, clock: Clock) -> None:
        self._admins = _Port(server, host, clock)
        self._users = _Port(server, user_host, clock)
        self._ports = {"admins": self._admins, "users": self._users}

    @property
    def routes(self) -> Sequence[Route]:
        """The routes that `swarmctl ui` calls."""
        path = "/swarmd/pages"
        return (
            Route("GET", path, self._describe),
            Route("POST", path, self._create),
            Route("DELETE", path, self._revoke),
            Route("DELETE", f"{path}/{{key}}", self._revoke_link),
        )

    def take_over(self, state_dir: StateDir) -> None:
        """Resume the dashboard that a restart holds. Call this before serving any request."""
        held = exchange(state_dir, Handover())
        if held and held.listeners:
            saved = json.loads(held.sessions)
            for name, listener in zip(saved, held.listeners, strict=True):
                self._ports[name].links.load(saved[name])
                self._ports[name].listen(listener)

    async def hand_over(self, state_dir: StateDir) -> None:
        """Give the dashboard to a restart, or else end its pages. Then close the server at once.

        The exchange blocks the event loop, so that no revocation can follow it.
        """
        ports = {name: port for name, port in self._ports.items() if port.listener}
        listeners = [port.listener for port in ports.values() if port.listener]
        sessions = json.dumps({name: port.links.dump() for name, port in ports.items()})
        if ports and exchange(state_dir, Handover(listeners, sessions.encode())) is None:
            for port in ports.values():
                port.end_pages()
            await asyncio.sleep(_LAST_WRITE_SECONDS)

    def _choose_port(self, call: Call) -> "_Port":
        return self._admins if call.request.uid is None else self._users

    async def _describe(self, call: Call) -> Response:
        return json_response({"Port": self._choose_port(call).open()})

    async def _create(self, call: Call) -> Response:
        body = await call.request.json()
        if unknown := [name for name in body if name.lower() != "readonly"]:
            raise HttpError(400, f"unknown field {unknown[0]}: only ReadOnly is supported")
        author = call.request.caller.removeprefix("user ")
        permissions = Permissions(any(body.values()), call.request.uid, call.host.user, author)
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

    async def _revoke_link(self, call: Call) -> Response:
        self._choose_port(call).links.revoke_link(call.params["key"])
        return Response(status=204)


class _Port:
    """A dashboard port and the links that are valid on it."""

    def __init__(self, server: Server, host: Host, clock: Clock) -> None:
        self._server = server
        self.links = Links(clock)
        self.listener: socket.socket | None = None
        self._host = host
        self._app: DashboardApp | None = None

    def open(self) -> int:
        """Start listening if necessary, and return the port number."""
        listener = self.listener or self.listen(socket.create_server((_LOOPBACK, 0)))
        return int(listener.getsockname()[1])

    def listen(self, listener: socket.socket) -> socket.socket:
        self.listener = listener
        self._server.listen(listener, self._handle)
        asyncio.get_running_loop().call_later(_PRELOAD_DELAY, self._load_app)
        return listener

    def end_pages(self) -> None:
        if self._app is not None:
            self._app.end_pages()

    async def _handle(self, request: Request) -> HandlerResult:
        return await self._load_app()(request)

    def _load_app(self) -> "DashboardApp":
        """Load the application lazily, so that gRPC is imported while the browser starts."""
        if self._app is None:
            from workers.web.dashboard.app import DashboardApp  # noqa: PLC0415

            self._app = DashboardApp(self._host, self.links)
        return self._app
