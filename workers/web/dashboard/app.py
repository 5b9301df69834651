"""The dashboard's HTTP application: authentication, static files, data and actions.

The page sends its session token in a header. A cookie would also reach every task that listens on
another port of this host (RFC 6265, section 8.5).
"""

import contextlib
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from dataclasses import replace
from importlib.resources import files
from typing import Final
from urllib.parse import unquote
from weakref import WeakValueDictionary

from grpc import StatusCode, aio

from swarmd import __version__
from swarmd.api.protos.access_pb2 import Grant
from swarmd.common import logs
from swarmd.errors import NotFoundError, SwarmError
from swarmd.security.identity import UnixAccount
from workers.web import users
from workers.web.cluster import Cluster
from workers.web.dashboard import details, operations, rollbacks
from workers.web.dashboard.actions import ACTIONS
from workers.web.dashboard.feed import Feed
from workers.web.dashboard.links import Links, Permissions, Session
from workers.web.dashboard.logs import stream_logs
from workers.web.dashboard.views import View
from workers.web.host import Host
from workers.web.http.messages import (
    HandlerResult,
    HttpError,
    Request,
    Response,
    encode_json,
    error_response,
    json_response,
)

log = logs.get_logger(__name__)
_ALLOWED_HOSTS: Final = frozenset({"127.0.0.1", "localhost", "[::1]"})
_SCRIPTS: Final = (
    *("page", "stacks", "services", "nodes", "details"),
    *("actions", "logs", "usage", "keyboard", "helpers", "session", "history", "stale"),
)
_FILES: Final[Mapping[str, tuple[str, str]]] = {
    "/": ("page.html", "text/html"),
    **{f"/{name}.css": (f"{name}.css", "text/css") for name in ("page", "stacks")},
    **{f"/{name}.js": (f"{name}.js", "text/javascript") for name in _SCRIPTS},
}
_HEADERS: Final[Mapping[str, str]] = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self';"
    " connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none';"
    " frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_STATUSES: Final = {StatusCode.PERMISSION_DENIED: 403, StatusCode.NOT_FOUND: 404}
_INVALID_LINK: Final = (
    "This link has already been used or has expired. Run `swarmctl ui` to create a new one.\n"
)
_SESSION_ENDED: Final = "This session has ended. Run `swarmctl ui` to create a new one."


class DashboardApp:
    """The application that serves the dashboard port."""

    def __init__(self, host: Host, links: Links) -> None:
        self._host = host
        self._links = links
        self._admin_feed = Feed(host)
        self._user_feeds = WeakValueDictionary[UnixAccount, Feed]()

    def end_pages(self) -> None:
        for feed in (self._admin_feed, *self._user_feeds.values()):
            feed.end()

    async def __call__(self, request: Request) -> HandlerResult:
        """Handle a request, converting errors to responses."""
        try:
            response = await self._dispatch(request)
        except HttpError as error:
            response = error_response(error.status, str(error))
        except NotFoundError as error:
            response = error_response(404, str(error))
        except SwarmError as error:
            response = error_response(503, str(error))
        except aio.AioRpcError as error:
            status = _STATUSES.get(error.code(), 502)
            response = error_response(status, error.details() or str(error.code()))
        return replace(response, headers={**_HEADERS, **response.headers})

    async def _dispatch(self, request: Request) -> Response:
        # Reject other host names to prevent DNS rebinding attacks.
        if request.headers.get("host", "").rpartition(":")[0] not in _ALLOWED_HOSTS:
            raise HttpError(421, "the dashboard is only available at 127.0.0.1 and localhost")
        if key := request.query.get("key"):
            token = self._links.redeem(key)
            return _file_response("/", token) if token else _text_response(_INVALID_LINK, 403)
        if request.path in _FILES:
            return _file_response(request.path)
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        session = self._links.session(token)
        if session is None:
            raise HttpError(403, _SESSION_ENDED)
        request.authenticate(session.permissions.user or token)
        with session.keep_alive():
            if request.method == "POST":
                return await self._run_action(request, session)
            response = await self._get_data(request, session)
        _require_valid(session)
        return response

    async def _get_host(self, permissions: Permissions) -> Host:
        """Return the host as the session's user sees it, with that user's current groups."""
        if permissions.uid is None:
            return self._host
        host = await users.identify(self._host, permissions.uid)
        if host.user != permissions.user:
            raise HttpError(403, _SESSION_ENDED)
        return host

    def _get_feed(self, host: Host) -> Feed:
        if not isinstance(host, users.UserHost):
            return self._admin_feed
        feed = self._user_feeds.get(host.account)
        if feed is None or feed.is_revoked:
            feed = self._user_feeds[host.account] = Feed(host)
        return feed

    async def _get_data(self, request: Request, session: Session) -> Response:
        host = await self._get_host(session.permissions)
        feed = self._get_feed(host)
        resource, _, object_id = request.path.strip("/").partition("/")
        if resource == "live":
            role = host.highest_role if isinstance(host, users.UserHost) else Grant.ADMIN
            read_only = session.permissions.read_only or role < Grant.OPERATOR
            controls = {"readOnly": read_only, "isAdmin": role == Grant.ADMIN}
            return _stream_response(_stream_updates(feed, controls), session)
        channel = await host.channel()
        cluster = Cluster(channel)
        if host.is_limited and resource in ("service", "usage", "logs"):
            await cluster.find("service", object_id)  # the feed can be older than the roles
        cached_tasks = feed.tasks(object_id)
        match resource:
            case "service":
                view = await details.describe_service(cluster, channel, object_id, cached_tasks)
            case "node":
                view = await details.describe_node(
                    cluster, channel, object_id, cached_tasks, explain=host.sees_all_stacks
                )
            case "roll-back":
                view = await rollbacks.preview_service(cluster, object_id)
            case "roll-back-stack":
                number = _read_number(request, "revision")
                view = await rollbacks.preview_stack(cluster, unquote(object_id), number)
            case "operation":
                view = await operations.poll(cluster, object_id, _read_number(request, "version"))
            case "usage":
                view = feed.usage.view(object_id, time.time())
            case "logs":
                return _stream_response(stream_logs(cluster, object_id), session)
            case _:
                raise HttpError(404, "page not found")
        return json_response(view)

    async def _run_action(self, request: Request, session: Session) -> Response:
        # Prevent CSRF: other sites can submit forms to this address, but cannot send JSON.
        if request.headers.get("content-type", "") != "application/json":
            raise HttpError(415, "Content-Type must be application/json")
        if session.permissions.read_only:
            raise HttpError(403, "this session is read-only: run `swarmctl ui` for a new link")
        body = await request.json()
        action = ACTIONS.get(request.path.strip("/").replace("-", " "))
        if action is None or not isinstance(body, dict):
            raise HttpError(404, "unknown action")
        host = await self._get_host(session.permissions)
        author = f"{session.permissions.author} (dashboard)"
        cluster = Cluster(await host.channel(), author)
        _require_valid(session)  # a client can delay its request body
        result = await action(cluster, str(body.get("id", "")), body)
        log_fields = logs.fields(request=request.path, about=body.get("id"), by=author)
        log.info("applied dashboard action", extra=log_fields)
        return json_response(result)


async def _stream_updates(feed: Feed, controls: Mapping[str, bool]) -> AsyncGenerator[View, None]:
    async for update in feed.changes():
        yield {**update, **controls, "version": __version__}


def _read_number(request: Request, name: str) -> int:
    text = request.query.get(name, "0")
    if not re.fullmatch("[0-9]{1,18}", text):
        raise HttpError(400, f"invalid {name} {text!r}: must be a non-negative integer")
    return int(text)


def _require_valid(session: Session) -> None:
    if not session.is_valid:
        raise HttpError(403, _SESSION_ENDED)


def _file_response(path: str, token: str = "") -> Response:
    name, content_type = _FILES[path]
    body = files(__package__).joinpath(name).read_bytes().replace(b"@TOKEN@", token.encode())
    return Response(headers={"Content-Type": f"{content_type}; charset=utf-8"}, body=body)


def _stream_response(records: AsyncGenerator[View, None], session: Session) -> Response:
    async def body() -> AsyncIterator[bytes]:
        with session.keep_alive():
            async with contextlib.aclosing(records):
                try:
                    async for record in records:
                        yield encode_json(record) + b"\n"
                except aio.AioRpcError as error:  # for example, the role was revoked
                    log.info("dashboard stream interrupted", extra=logs.fields(reason=error))
                    yield encode_json({"error": error.details()}) + b"\n"

    headers = {"Content-Type": "application/x-ndjson"}
    return Response(headers=headers, body=body(), abort=session.revoked)


def _text_response(text: str, status: int) -> Response:
    return Response(
        status=status, headers={"Content-Type": "text/plain; charset=utf-8"}, body=text.encode()
    )
