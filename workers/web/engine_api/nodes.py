"""The /nodes endpoints."""

from typing import Any, Final

from swarmd import api
from swarmd.features.docker_json.enums import MEMBERSHIPS, ROLES, EnumNames
from swarmd.features.docker_json.nodes import NODE, read_node
from swarmd.features.docker_json.tables import JsonObject, to_json
from workers.web.engine_api import queries
from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_PLUGINS: Final = frozenset({"Authorization", "Log", "Network", "Volume"})
_FILTERS: Final = ("name", "id", "label", "node.label", "role", "membership")


async def list_nodes(call: Call) -> Response:
    filters = queries.parse_filters(call.request.query, _FILTERS)
    roles = [_parse_enum_filter(ROLES, "role", value) for value in filters.get("role", ())]
    memberships = [
        _parse_enum_filter(MEMBERSHIPS, "membership", value)
        for value in filters.get("membership", ())
    ]
    nodes = await (await call.cluster()).list(
        "node",
        name_prefixes=filters.get("name"),
        id_prefixes=filters.get("id"),
        labels=queries.parse_labels(filters.get("label", ())),
        node_labels=queries.parse_labels(filters.get("node.label", ())),
        roles=roles,
        memberships=memberships,
    )
    return json_response([_node_to_json(node) for node in nodes])


def _node_to_json(node: api.Node) -> JsonObject:
    """Convert a node, omitting the pseudo-plugins that swarmd uses to advertise capabilities."""
    result = to_json(NODE, node)
    engine = result["Description"].get("Engine", {})
    if "Plugins" in engine:
        engine["Plugins"] = [plugin for plugin in engine["Plugins"] if plugin["Type"] in _PLUGINS]
    return result


def _parse_enum_filter(names: EnumNames, filter_name: str, value: str) -> Any:
    if value not in names:
        raise HttpError(500, f"Invalid {filter_name} filter: '{value}'")
    return names.value(value)


async def inspect(call: Call) -> Response:
    return json_response(
        _node_to_json(await (await call.cluster()).find("node", call.params["id"]))
    )


async def update(call: Call) -> Response:
    body = await call.request.json()
    version = queries.parse_version(call.request.query, "node")
    spec = read_node(body, call.warnings)
    cluster = await call.cluster()
    node = await cluster.find("node", call.params["id"])
    spec.membership = node.spec.membership  # the Engine API has no such field
    await cluster.call(
        "UpdateNode",
        api.UpdateNodeRequest(node_id=node.id, node_version=api.Version(index=version), spec=spec),
    )
    return Response()


async def remove(call: Call) -> Response:
    force = queries.is_set(call.request.query, "force")
    cluster = await call.cluster()
    node = await cluster.find("node", call.params["id"])
    await cluster.call("RemoveNode", api.RemoveNodeRequest(node_id=node.id, force=force))
    return Response()


ROUTES: Final = (
    Route("GET", "/nodes", list_nodes),
    Route("GET", "/nodes/{id}", inspect),
    Route("POST", "/nodes/{id}/update", update),
    Route("DELETE", "/nodes/{id}", remove),
)
