"""The page's application: who may ask, and what is answered."""

import json
import secrets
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
_HERE: Final = frozenset({"127.0.0.1", "localhost", "[::1]"})
_SCRIPTS: Final = ("page", "tiles", "details", "actions", "words")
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
_STRANGER: Final = (
    "This link was opened before, by this browser or another one, or it is too old."
    " `swarmctl ui` makes a new one.\n"
)


class DashboardApp:
    """The application behind the page's port."""

    def __init__(self, host: Host, links: Links) -> None:
        self._host = host
        self._links = links
        self._feed = Feed(host)
        # Browsers keep cookies by address, whatever the port: another node's page has its own.
        self._cookie = f"swarmd-{secrets.token_hex(4)}"

    async def __call__(self, request: Request) -> HandlerResult:
        """Answer it; whatever goes wrong becomes an answer too."""
        try:
            answer = await self._answer(request)
        except HttpError as error:
            answer = error_response(error.status, str(error))
        except SwarmError as error:
            answer = error_response(503, str(error))
        except aio.AioRpcError as error:
            answer = error_response(502, error.details() or str(error.code()))
        return Response(
            status=answer.status, headers={**_HEADERS, **answer.headers}, body=answer.body
        )

    async def _answer(self, request: Request) -> Response:
        # A name that somebody else gave to this address would bring in the pages of others.
        if request.headers.get("host", "").rpartition(":")[0] not in _HERE:
            raise HttpError(421, "this page is served to 127.0.0.1 and localhost")
        if key := request.query.get("key"):
            return self._welcome(key)
        session = self._session(request)
        rights = self._links.permissions(session)
        if rights is None:
            return _text(_STRANGER, 403)
        request.authenticate(session)
        if request.method == "POST":
            return await self._act(request, rights)
        if request.path in _FILES:
            name, kind = _FILES[request.path]
            body = files(__package__).joinpath(name).read_bytes()
            return Response(headers={"Content-Type": f"{kind}; charset=utf-8"}, body=body)
        return await self._look(request, rights)

    def _session(self, request: Request) -> str:
        # Browsers also send the cookies of other local programs, which SimpleCookie may reject.
        for cookie in request.headers.get("cookie", "").split(";"):
            name, _, value = cookie.strip().partition("=")
            if name == self._cookie:
                return value
        return ""

    def _welcome(self, key: str) -> Response:
        session = self._links.redeem(key)
        if session is None:
            return _text(_STRANGER, 403)
        cookie = f"{self._cookie}={session}; HttpOnly; SameSite=Strict; Path=/"
        return Response(status=303, headers={"Location": "/", "Set-Cookie": cookie})

    async def _look(self, request: Request, rights: Permissions) -> Response:
        what, _, object_id = request.path.strip("/").partition("/")
        if what == "live":
            body = self._live(rights)
            return Response(headers={"Content-Type": "text/event-stream"}, body=body)
        channel = await self._host.channel()
        cluster, known = Cluster(channel), self._feed.tasks(object_id)
        match what:
            case "service":
                return json_response(
                    await details.describe_service(cluster, channel, object_id, known)
                )
            case "node":
                return json_response(
                    await details.describe_node(cluster, channel, object_id, known)
                )
            case "logs":
                lines = details.stream_logs(cluster, object_id)
                return Response(headers={"Content-Type": "text/plain; charset=utf-8"}, body=lines)
            case _:
                raise HttpError(404, "there is no such page")

    async def _live(self, rights: Permissions) -> AsyncIterator[bytes]:
        async for news in self._feed.changes():
            news["readOnly"] = rights.read_only
            yield f"data: {json.dumps(news, ensure_ascii=False)}\n\n".encode()

    async def _act(self, request: Request, rights: Permissions) -> Response:
        # Other pages can send forms here, but none with JSON.
        if request.headers.get("content-type", "") != "application/json":
            raise HttpError(415, "only this page's own requests are taken")
        if rights.read_only:
            raise HttpError(403, "this link is for looking only: `swarmctl ui` makes another")
        given = await request.json()
        act = ACTIONS.get(request.path.strip("/").replace("-", " "))
        if act is None or not isinstance(given, dict):
            raise HttpError(404, "there is no such action")
        cluster = Cluster(await self._host.channel())
        await act(cluster, str(given.get("id", "")), given)
        told = logs.fields(request=request.path, about=given.get("id"))
        log.info("somebody changed something from the page", extra=told)
        return json_response({})


def _text(text: str, status: int) -> Response:
    return Response(
        status=status, headers={"Content-Type": "text/plain; charset=utf-8"}, body=text.encode()
    )
