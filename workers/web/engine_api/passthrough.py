"""Proxy non-swarm endpoints, such as containers, images and builds, to the local Docker Engine.

If there is no engine, lists are empty and other requests fail.
"""

from typing import Final

from workers.web.http.messages import HandlerResult, HttpError, json_response
from workers.web.http.routes import Call

PATH_PREFIXES: Final = frozenset(
    {
        *("auth", "build", "commit", "containers", "distribution", "exec", "grpc", "images"),
        *("networks", "plugins", "session", "system", "volumes"),
    }
)
"""The first path segments of the proxied endpoints."""
CONTAINER_FILTERS: Final = frozenset(
    {
        *(
            "ancestor",
            "before",
            "exited",
            "expose",
            "health",
            "id",
            "is-task",
            "isolation",
            "label",
        ),
        *("name", "network", "publish", "since", "status", "volume"),
    }
)
_EMPTY_RESPONSES: Final = {
    "/containers/json": [],
    "/images/json": [],
    "/plugins": [],
    "/system/df": {
        "LayersSize": 0,
        "Images": [],
        "Containers": [],
        "Volumes": [],
        "BuildCache": [],
    },
}
_OBJECT_TYPES: Final = {"containers": "container", "images": "image"}


async def forward(call: Call) -> HandlerResult:
    """Proxy a request to the engine, or respond locally if there is none."""
    path = call.path
    if call.host.engine is not None:
        return await call.host.engine.proxy(call.request)
    if call.request.method in ("GET", "HEAD"):
        if path in _EMPTY_RESPONSES:
            return json_response(_EMPTY_RESPONSES[path])
        prefix, _, name = path.strip("/").partition("/")
        if prefix in _OBJECT_TYPES and name:
            name = name.rpartition("/")[0] or name
            raise HttpError(404, f"No such {_OBJECT_TYPES[prefix]}: {name}")
    raise HttpError(
        501, "this node has no Docker Engine and only runs host processes: use a node that has one"
    )
