"""What is no swarm's: containers, images, builds … belong to this host's own Docker Engine.

Where there is none, lists are empty, and the rest is refused with a sentence.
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
"""The first words of its paths."""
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
_EMPTY: Final = {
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
_NAMED: Final = {"containers": "container", "images": "image"}


async def forward(call: Call) -> HandlerResult:
    """Have the engine answer it."""
    path = call.path
    if call.host.engine is not None:
        return await call.host.engine.proxy(call.request)
    if call.request.method in ("GET", "HEAD"):
        if path in _EMPTY:
            return json_response(_EMPTY[path])
        place, _, name = path.strip("/").partition("/")
        if place in _NAMED and name:
            name = name.rpartition("/")[0] or name
            raise HttpError(404, f"No such {_NAMED[place]}: {name}")
    raise HttpError(
        501, "this node has no Docker Engine: its tasks are host processes. Ask a node that has one"
    )
