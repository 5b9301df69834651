"""The Engine API application: version checks, request dispatch and error responses."""

import json
import re
import sys
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final
from urllib.parse import parse_qs

from swarmd import __version__
from swarmd.common import logs
from swarmd.errors import Status, SwarmError
from workers.common.budgets import OverBudgetError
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
_READ_METHODS: Final = frozenset({"GET", "HEAD"})
_VERSIONED: Final = re.compile(r"/v(\d{1,9})(?:\.(\d{1,9}))?(/.*)")

HEADERS: Final[Mapping[str, str]] = {
    "Api-Version": ".".join(map(str, MAX_VERSION)),
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Server": f"Docker/{__version__} (linux)",
}

_HTTP_STATUS: Final[Mapping[int, int]] = {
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
    """The application that serves the --listen-engine-api sockets."""

    def __init__(self, host: Host, *extra_routes: Route) -> None:
        self._host = host
        self._base_router = Router((*system.ROUTES, *extra_routes))
        self._swarm_router: Router | None = None

    async def __call__(self, request: Request) -> HandlerResult:
        """Handle a request, converting errors to responses."""
        try:
            result = await self._dispatch(request)
        except (ClientDisconnectedError, OverBudgetError):
            raise
        except HttpError as error:
            result = error_response(error.status, str(error))
        except SwarmError as error:
            result = error_response(_HTTP_STATUS.get(error.status, 500), str(error))
        except Exception as error:  # noqa: BLE001  anything but a gRPC error is logged
            result = _exception_response(error)
        if isinstance(result, Response):
            return Response(
                status=result.status, headers={**HEADERS, **result.headers}, body=result.body
            )
        return result

    async def _dispatch(self, request: Request) -> HandlerResult:
        version, path = split_version(request.path)
        match = self._base_router.find(request.method, path) or self._load_swarm_router().find(
            request.method, path
        )
        route, params = match or (None, {})
        query = TrackedQuery(request.query)
        request = replace(request, query=query)
        call = Call(request=request, host=self._host, params=params, version=version, path=path)
        if request.uid is not None:
            from workers.web.engine_api.access import authorize  # noqa: PLC0415  it loads gRPC

            call = await authorize(call, route, request.uid)
        if route is not None:
            result = await route.handler(call)
        elif request.method == "OPTIONS":
            return Response()
        elif call.host.is_limited:  # `authorize` admits no other request without a route
            from workers.web.engine_api import registries  # noqa: PLC0415  it loads gRPC

            result = await registries.serve(call)
        elif path.split("/")[1] in passthrough.PATH_PREFIXES:
            result = await passthrough.forward(call)
        else:
            raise HttpError(404, "page not found")
        if request.method not in _READ_METHODS:
            details = logs.fields(by=request.caller, request=f"{request.method} {path}")
            log.info("handled Engine API write request", extra=details)
        return _with_warnings(result, call, query) if isinstance(result, Response) else result

    def _load_swarm_router(self) -> Router:
        """Load the swarm routes lazily, so that /_ping does not wait for gRPC to be imported."""
        if self._swarm_router is None:
            from workers.web.engine_api.swarm_routes import ROUTES  # noqa: PLC0415

            self._swarm_router = Router(ROUTES)
        return self._swarm_router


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
    if call.request.method not in _READ_METHODS:
        details = logs.fields(path=call.path, warnings=", ".join(texts))
        log.warning("part of an Engine API request had no effect", extra=details)
    header = ", ".join(f"299 - {text}" for text in texts)
    return replace(response, headers={**response.headers, "Warning": header})


def split_version(path: str) -> tuple[Version, str]:
    """Split a path into its API version and the rest. The default is the latest version."""
    match = _VERSIONED.fullmatch(path)
    if match is None:
        return MAX_VERSION, path
    version = int(match[1]), int(match[2] or 0)
    requested, oldest, newest = (
        ".".join(map(str, parts)) for parts in (version, MIN_VERSION, MAX_VERSION)
    )
    if version < MIN_VERSION:
        reason = f"client version {requested} is too old. Minimum supported API version is {oldest}"
        raise HttpError(400, f"{reason}, please upgrade your client to a newer version")
    if version > MAX_VERSION:
        reason = f"client version {requested} is too new. Maximum supported API version is {newest}"
        raise HttpError(400, reason)
    return version, match[3]


def _exception_response(error: Exception) -> Response:
    """Convert a gRPC error to a response. Log any other exception as an internal error."""
    grpc: Any = sys.modules.get("grpc")  # if it is not loaded, this is not a gRPC error
    if grpc is not None and isinstance(error, grpc.aio.AioRpcError):
        code, details = error.code(), error.details() or ""
        name = "".join(word.capitalize() for word in code.name.split("_"))
        message = f"rpc error: code = {name} desc = {details}"
        return error_response(_HTTP_STATUS.get(code.value[0], 500), message)
    log.error("Engine API request failed", exc_info=error)
    return error_response(500, f"internal error: {type(error).__name__}: {error}")
