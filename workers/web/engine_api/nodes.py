"""/nodes: which there are, what is asked of one, and its removal."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.enums import MEMBERSHIPS, ROLES, EnumNames
from swarmd.docker_json.nodes import NODE, read_node
from swarmd.docker_json.tables import JsonObject, to_json
from workers.web.engine_api import queries
from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_PLUGINS: Final = frozenset({"Authorization", "Log", "Network", "Volume"})
_FILTERS: Final = ("name", "id", "label", "node.label", "role", "membership")


async def list_nodes(call: Call) -> Response:
    wanted = queries.parse_filters(call.request.query, _FILTERS)
    roles = [_value(ROLES, "role", one) for one in wanted.get("role", ())]
    members = [_value(MEMBERSHIPS, "membership", one) for one in wanted.get("membership", ())]
    found = await (await call.cluster()).list(
        "node",
        name_prefixes=wanted.get("name"),
        id_prefixes=wanted.get("id"),
        labels=queries.parse_labels(wanted.get("label", ())),
        node_labels=queries.parse_labels(wanted.get("node.label", ())),
        roles=roles,
        memberships=members,
    )
    return json_response([_shape(one) for one in found])


def _shape(node: api.Node) -> JsonObject:
    """Without what only managers of ours read in a description."""
    made = to_json(NODE, node)
    engine = made["Description"].get("Engine", {})
    if "Plugins" in engine:
        engine["Plugins"] = [one for one in engine["Plugins"] if one["Type"] in _PLUGINS]
    return made


def _value(words: EnumNames, what: str, word: str) -> Any:
    if word not in words:
        raise HttpError(500, f"Invalid {what} filter: '{word}'")
    return words.value(word)


async def inspect(call: Call) -> Response:
    return json_response(_shape(await (await call.cluster()).find("node", call.params["id"])))


async def update(call: Call) -> Response:
    body = await call.request.json()
    version = queries.parse_version(call.request.query, "node")
    spec = read_node(body, call.warnings)
    cluster = await call.cluster()
    node = await cluster.find("node", call.params["id"])
    spec.membership = node.spec.membership  # Docker's clients do not know it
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
