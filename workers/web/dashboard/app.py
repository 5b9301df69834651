"""The dashboard's HTTP application: authentication, static files, data and actions."""

import json
import secrets
import time
from collections.abc import AsyncIterator, Mapping
from importlib.resources import files
from typing import Final

from grpc import aio

from swarmd import logs
from swarmd.errors import SwarmError
from workers.web.cluster import Cluster
from workers.web.dashboard import details
from workers.web.dashboard.actions import ACTIONS
from workers.web.dashboard.feed import Feed
from workers.web.dashboard.links import Links, Permissions
from workers.web.host import Host
from workers.web.http.messages import (
    HandlerResult,
    HttpError,
    Request,
    Response,
    error_response,
    json_response,
)

log = logs.get_logger(__name__)
_ALLOWED_HOSTS: Final = frozenset({"127.0.0.1", "localhost", "[::1]"})
_SCRIPTS: Final = ("page", "tiles", "details", "actions", "logs", "usage", "helpers")
_FILES: Final[Mapping[str, tuple[str, str]]] = {
    "/": ("page.html", "text/html"),
    "/page.css": ("page.css", "text/css"),
    **{f"/{name}.js": (f"{name}.js", "text/javascript") for name in _SCRIPTS},
}
_HEADERS: Final[Mapping[str, str]] = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self';"
    " connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none';"
    " frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_INVALID_LINK: Final = (
    "This link has already been used or has expired. Run `swarmctl ui` to create a new one.\n"
)


class DashboardApp:
    """The application that serves the dashboard port."""

    def __init__(self, host: Host, links: Links) -> None:
        self._host = host
        self._links = links
        self._feed = Feed(host)
        # Cookies are shared across ports, so each node on a host needs its own cookie name.
        self._cookie = f"swarmd-{secrets.token_hex(4)}"

    async def __call__(self, request: Request) -> HandlerResult:
        """Handle a request, converting errors to responses."""
        try:
            response = await self._dispatch(request)
        except HttpError as error:
            response = error_response(error.status, str(error))
        except SwarmError as error:
            response = error_response(503, str(error))
        except aio.AioRpcError as error:
            response = error_response(502, error.details() or str(error.code()))
        return Response(
            status=response.status, headers={**_HEADERS, **response.headers}, body=response.body
        )

    async def _dispatch(self, request: Request) -> Response:
        # Reject other host names to prevent DNS rebinding attacks.
        if request.headers.get("host", "").rpartition(":")[0] not in _ALLOWED_HOSTS:
            raise HttpError(421, "the dashboard is only available at 127.0.0.1 and localhost")
        if key := request.query.get("key"):
            return self._log_in(key)
        session = self._session(request)
        permissions = self._links.permissions(session)
        if permissions is None:
            return _text_response(_INVALID_LINK, 403)
        request.authenticate(session)
        if request.method == "POST":
            return await self._run_action(request, permissions)
        if request.path in _FILES:
            name, content_type = _FILES[request.path]
            body = files(__package__).joinpath(name).read_bytes()
            return Response(headers={"Content-Type": f"{content_type}; charset=utf-8"}, body=body)
        return await self._get_data(request, permissions)

    def _session(self, request: Request) -> str:
        # Browsers also send the cookies of other local programs, which SimpleCookie may reject.
        for cookie in request.headers.get("cookie", "").split(";"):
            name, _, value = cookie.strip().partition("=")
            if name == self._cookie:
                return value
        return ""

    def _log_in(self, key: str) -> Response:
        session = self._links.redeem(key)
        if session is None:
            return _text_response(_INVALID_LINK, 403)
        cookie = f"{self._cookie}={session}; HttpOnly; SameSite=Strict; Path=/"
        return Response(status=303, headers={"Location": "/", "Set-Cookie": cookie})

    async def _get_data(self, request: Request, permissions: Permissions) -> Response:
        resource, _, object_id = request.path.strip("/").partition("/")
        if resource == "live":
            body = self._stream_updates(permissions)
            return Response(headers={"Content-Type": "text/event-stream"}, body=body)
        channel = await self._host.channel()
        cluster, cached_tasks = Cluster(channel), self._feed.tasks(object_id)
        match resource:
            case "service":
                return json_response(
                    await details.describe_service(cluster, channel, object_id, cached_tasks)
                )
            case "node":
                return json_response(
                    await details.describe_node(cluster, channel, object_id, cached_tasks)
                )
            case "usage":
                return json_response(self._feed.usage.view(object_id, time.time()))
            case "logs":
                lines = details.stream_logs(cluster, object_id)
                return Response(headers={"Content-Type": "application/x-ndjson"}, body=lines)
            case _:
                raise HttpError(404, "page not found")

    async def _stream_updates(self, permissions: Permissions) -> AsyncIterator[bytes]:
        async for update in self._feed.changes():
            update["readOnly"] = permissions.read_only
            yield f"data: {json.dumps(update, ensure_ascii=False)}\n\n".encode()

    async def _run_action(self, request: Request, permissions: Permissions) -> Response:
        # Prevent CSRF: other sites can submit forms to this address, but cannot send JSON.
        if request.headers.get("content-type", "") != "application/json":
            raise HttpError(415, "Content-Type must be application/json")
        if permissions.read_only:
            raise HttpError(403, "this session is read-only: run `swarmctl ui` for a new link")
        body = await request.json()
        action = ACTIONS.get(request.path.strip("/").replace("-", " "))
        if action is None or not isinstance(body, dict):
            raise HttpError(404, "unknown action")
        cluster = Cluster(await self._host.channel())
        await action(cluster, str(body.get("id", "")), body)
        log_fields = logs.fields(request=request.path, about=body.get("id"))
        log.info("applied dashboard action", extra=log_fields)
        return json_response({})


def _text_response(text: str, status: int) -> Response:
    return Response(
        status=status, headers={"Content-Type": "text/plain; charset=utf-8"}, body=text.encode()
    )
