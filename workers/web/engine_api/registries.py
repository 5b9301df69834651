"""`docker login` and digest lookups for a deployer of containers.

Such a user can already make the engine contact any registry, by deploying an image. The requests
are built again instead of relayed, so that nothing else reaches the engine.
"""

import re
from typing import Final

from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call
from workers.web.users import UserHost

_LOOKUP: Final = re.compile(r"/distribution(/[A-Za-z0-9][\w.:@-]*)+/json", re.ASCII)
_AUTHORIZATION: Final = "x-registry-auth"


def is_request(call: Call) -> bool:
    if call.request.method == "POST":
        return call.path == "/auth"
    return call.request.method == "GET" and bool(_LOOKUP.fullmatch(call.path))


async def serve(call: Call) -> Response:
    """Send a request for which `is_request` is true to the engine."""
    assert isinstance(call.host, UserHost)
    if (engine := call.host.registry_engine) is None:
        raise HttpError(501, "this node has no Docker Engine to contact a registry: use another")
    body = await call.request.json() if call.request.method == "POST" else None
    credentials = call.request.headers.get(_AUTHORIZATION, "")
    status, value = await engine.query_registry(
        call.request.method, call.path, body, {_AUTHORIZATION: credentials} if credentials else {}
    )
    return json_response(value, status)
