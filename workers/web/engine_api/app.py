"""Docker's Engine API: a request's version, its handler, and errors in Docker's shape."""

import json
import re
import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final
from urllib.parse import parse_qs

from swarmd import __version__, logs
from swarmd.errors import Status, SwarmError
from workers.budgets import OverBudgetError
from workers.web.engine_api import passthrough, system
from workers.web.engine_api.queries import TrackedQuery
from workers.web.host import Host
from workers.web.http.messages import (
    ClientDisconnectedError,
    HandlerResult,
    HttpError,
    Request,
    Response,
    error_response,
)
from workers.web.http.routes import MAX_VERSION, MIN_VERSION, Call, Route, Router, Version

log = logs.get_logger(__name__)
_MAX_WARNINGS: Final = 10
_MAX_WARNING_LENGTH: Final = 250
_READS: Final = frozenset({"GET", "HEAD"})
_VERSIONED: Final = re.compile(r"/v(\d{1,9})(?:\.(\d{1,9}))?(/.*)")

HEADERS: Final[Mapping[str, str]] = {
    "Api-Version": ".".join(map(str, MAX_VERSION)),
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Server": f"Docker/{__version__} (linux)",
}

_STATUS: Final[Mapping[int, int]] = {
    Status.INVALID_ARGUMENT: 400,
    Status.FAILED_PRECONDITION: 400,
    Status.OUT_OF_RANGE: 400,
    Status.UNAUTHENTICATED: 401,
    Status.PERMISSION_DENIED: 403,
    Status.NOT_FOUND: 404,
    Status.ALREADY_EXISTS: 409,
    Status.UNIMPLEMENTED: 501,
    Status.UNAVAILABLE: 503,
}


class EngineApi:
    """The application behind the listeners of --listen-engine-api, and of `further` routes."""

    def __init__(self, host: Host, *further: Route) -> None:
        self._host = host
        self._first = Router((*system.ROUTES, *further))
        self._routes: Router | None = None

    async def __call__(self, request: Request) -> HandlerResult:
        """Answer it; whatever goes wrong becomes an answer too."""
        try:
            answer = await self._answer(request)
        except (ClientDisconnectedError, OverBudgetError):
            raise
        except HttpError as error:
            answer = error_response(error.status, str(error))
        except SwarmError as error:
            answer = error_response(_STATUS.get(error.status, 500), str(error))
        except Exception as error:  # noqa: BLE001  a manager's refusal, or logged
            answer = _failure(error)
        if isinstance(answer, Response):
            return Response(
                status=answer.status, headers={**HEADERS, **answer.headers}, body=answer.body
            )
        return answer

    async def _answer(self, request: Request) -> HandlerResult:
        version, path = split_version(request.path)
        found = self._first.find(request.method, path) or self._all().find(request.method, path)
        handler, names = found or (None, {})
        query = TrackedQuery(request.query)
        request = replace(request, query=query)
        call = Call(request=request, host=self._host, params=names, version=version, path=path)
        if handler is not None:
            answer = await handler(call)
        elif request.method == "OPTIONS":
            return Response()
        elif path.split("/")[1] in passthrough.PATH_PREFIXES:
            answer = await passthrough.forward(call)
        else:
            raise HttpError(404, "page not found")
        if request.method not in _READS:
            told = logs.fields(by=request.caller, request=f"{request.method} {path}")
            log.info("a client of the Engine API changed something", extra=told)
        return _with_warnings(answer, call, query) if isinstance(answer, Response) else answer

    def _all(self) -> Router:
        """Those of the swarm bring in gRPC: a ping is answered before that is there."""
        if self._routes is None:
            from workers.web.engine_api.swarm_routes import ROUTES  # noqa: PLC0415

            self._routes = Router(ROUTES)
        return self._routes


def _with_warnings(response: Response, call: Call, query: TrackedQuery) -> Response:
    """Report ignored input in a header, because most responses have no field for warnings."""
    warnings = [
        *call.warnings,
        *(f"query parameter {name} is ignored" for name in sorted(query.unread)),
    ]
    for name, values in parse_qs(call.request.raw_query).items():
        if len(set(values)) > 1:
            warnings.append(f"query parameter {name} is repeated: only the first value is used")
    if not warnings:
        return response
    texts = [json.dumps(warning[:_MAX_WARNING_LENGTH]) for warning in warnings[:_MAX_WARNINGS]]
    if call.request.method not in _READS:
        about = logs.fields(path=call.path, warnings=", ".join(texts))
        log.warning("part of an Engine API request had no effect", extra=about)
    header = ", ".join(f"299 - {text}" for text in texts)
    return replace(response, headers={**response.headers, "Warning": header})


def split_version(path: str) -> tuple[Version, str]:
    """The version that a path begins with, and the rest; without one, it is the newest served."""
    match = _VERSIONED.fullmatch(path)
    if match is None:
        return MAX_VERSION, path
    version = int(match[1]), int(match[2] or 0)
    asked, oldest, newest = (".".join(map(str, one)) for one in (version, MIN_VERSION, MAX_VERSION))
    if version < MIN_VERSION:
        reason = f"client version {asked} is too old. Minimum supported API version is {oldest}"
        raise HttpError(400, f"{reason}, please upgrade your client to a newer version")
    if version > MAX_VERSION:
        reason = f"client version {asked} is too new. Maximum supported API version is {newest}"
        raise HttpError(400, reason)
    return version, match[3]


def _failure(error: Exception) -> Response:
    """What a manager refused, with its code and sentence; else our own mistake, which is logged."""
    grpc: Any = sys.modules.get("grpc")  # who never dialled has none
    if grpc is not None and isinstance(error, grpc.aio.AioRpcError):
        code, words = error.code(), error.details() or ""
        name = "".join(word.capitalize() for word in code.name.split("_"))
        sentence = f"rpc error: code = {name} desc = {words}"
        return error_response(_STATUS.get(code.value[0], 500), sentence)
    log.error("an Engine API request failed", exc_info=error)
    return error_response(500, f"internal error: {type(error).__name__}: {error}")
