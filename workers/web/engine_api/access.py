"""Authorize the requests on a user socket.

The manager authorizes everything that it serves. This module protects the node itself: its Docker
Engine, its tasks and its files.
"""

from dataclasses import replace
from enum import Enum, auto
from typing import Final

from swarmd.api.protos.access_pb2 import Grant
from workers.web import users
from workers.web.engine_api import registries
from workers.web.http.messages import HttpError
from workers.web.http.routes import Call, Route

_MAX_PATH_CHARS: Final = 100


class Scope(Enum):
    """The resources that a route uses."""

    CLUSTER = auto()
    """Only the manager."""
    MIXED = auto()
    """The manager, and for admins the node. The handler must respect `Host.is_limited`."""
    ADMIN = auto()
    """The node, or the cluster's keys. This includes every request that matches no route."""


ROUTES: Final = {
    "GET /_ping": Scope.CLUSTER,
    "GET /version": Scope.MIXED,
    "GET /info": Scope.MIXED,
    "GET /events": Scope.MIXED,
    "GET /swarmd/pages": Scope.CLUSTER,
    "POST /swarmd/pages": Scope.CLUSTER,
    "DELETE /swarmd/pages": Scope.MIXED,
    "DELETE /swarmd/pages/{key}": Scope.CLUSTER,
    "GET /swarm": Scope.ADMIN,  # otherwise, `docker swarm join-token` would print an empty token
    "POST /swarm/update": Scope.ADMIN,
    "GET /swarm/unlockkey": Scope.ADMIN,
    "POST /swarm/unlock": Scope.ADMIN,
    "POST /swarm/init": Scope.ADMIN,
    "POST /swarm/join": Scope.ADMIN,
    "POST /swarm/leave": Scope.ADMIN,
    "GET /nodes": Scope.CLUSTER,
    "GET /nodes/{id}": Scope.CLUSTER,
    "POST /nodes/{id}/update": Scope.CLUSTER,
    "DELETE /nodes/{id}": Scope.CLUSTER,
    "GET /services": Scope.CLUSTER,
    "GET /services/{id}": Scope.CLUSTER,
    "GET /services/{id}/logs": Scope.CLUSTER,
    "POST /services/create": Scope.MIXED,
    "POST /services/{id}/update": Scope.MIXED,
    "DELETE /services/{id}": Scope.CLUSTER,
    "GET /tasks": Scope.CLUSTER,
    "GET /tasks/{id}": Scope.CLUSTER,
    "GET /tasks/{id}/logs": Scope.CLUSTER,
    "GET /secrets": Scope.CLUSTER,
    "GET /secrets/{id}": Scope.CLUSTER,
    "POST /secrets/create": Scope.CLUSTER,
    "POST /secrets/{id}/update": Scope.CLUSTER,
    "DELETE /secrets/{id}": Scope.CLUSTER,
    "GET /configs": Scope.CLUSTER,
    "GET /configs/{id}": Scope.CLUSTER,
    "POST /configs/create": Scope.CLUSTER,
    "POST /configs/{id}/update": Scope.CLUSTER,
    "DELETE /configs/{id}": Scope.CLUSTER,
    "GET /networks": Scope.MIXED,
    "GET /networks/{id}": Scope.MIXED,
    "POST /networks/create": Scope.MIXED,
    "DELETE /networks/{id}": Scope.MIXED,
    "POST /networks/prune": Scope.ADMIN,
    "POST /networks/{id}/connect": Scope.ADMIN,
    "POST /networks/{id}/disconnect": Scope.ADMIN,
    "GET /volumes": Scope.ADMIN,
    "GET /volumes/{name}": Scope.ADMIN,
    "POST /volumes/create": Scope.ADMIN,
    "PUT /volumes/{name}": Scope.ADMIN,
    "DELETE /volumes/{name}": Scope.ADMIN,
    "GET /containers/json": Scope.ADMIN,
    "POST /containers/create": Scope.ADMIN,
    "GET /containers/{id}/json": Scope.ADMIN,
    "GET /containers/{id}/logs": Scope.ADMIN,
    "GET /containers/{id}/stats": Scope.ADMIN,
    "GET /containers/{id}/top": Scope.ADMIN,
    "POST /containers/{id}/exec": Scope.ADMIN,
    "POST /containers/{id}/kill": Scope.ADMIN,
    "POST /containers/{id}/restart": Scope.ADMIN,
    "POST /containers/{id}/stop": Scope.ADMIN,
    "POST /containers/{id}/wait": Scope.ADMIN,
    "GET /exec/{id}/json": Scope.ADMIN,
    "POST /exec/{id}/resize": Scope.ADMIN,
    "POST /exec/{id}/start": Scope.ADMIN,
    "GET /system/df": Scope.ADMIN,
}


async def authorize(call: Call, route: Route | None, uid: int) -> Call:
    """Return the call with only the access that the user has, or raise a refusal."""
    host = await users.identify(call.host, uid)
    scope = ROUTES.get(f"{route.method} {route.path}" if route else "", Scope.ADMIN)
    is_admin = host.highest_role == Grant.ADMIN
    if not is_admin and (call.path == "/auth" or call.path.startswith("/distribution/")):
        if host.deploys_containers and registries.is_request(call):
            return replace(call, host=host)
        # The Docker CLI tries this for each service that it deploys, so it is not journaled.
        raise HttpError(
            403,
            f"permission denied: {host.user} cannot query this registry: requires a deployer grant"
            " with a numeric user ID in --run-as, or the admin role",
        )
    if scope is Scope.ADMIN or (scope is Scope.MIXED and is_admin):
        action = f"call {call.request.method} {call.path[:_MAX_PATH_CHARS]} in the Engine API"
        await host.hold_admin(action, call.request.defer)
    return replace(call, host=host)
