"""/tasks: which there are, and one of them."""

from typing import Final

from swarmd import api
from swarmd.docker_json.enums import TASK_STATES
from swarmd.docker_json.tables import JsonObject
from swarmd.docker_json.tasks import task_to_json as shape
from workers.web.engine_api import queries
from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_NOTES: Final = "swarmd."
_FILTERS: Final = (
    *("name", "id", "label", "service", "node", "desired-state", "runtime", "_up-to-date"),
)


async def list_tasks(call: Call) -> Response:
    wanted = queries.parse_filters(call.request.query, _FILTERS)
    states = [_state(one) for one in wanted.get("desired-state", ())]
    cluster = await call.cluster()
    ids = {
        kind: [(await cluster.find(kind, one)).id for one in wanted.get(kind, ())]
        for kind in ("service", "node")
    }
    found = await cluster.list(
        "task",
        name_prefixes=wanted.get("name"),
        id_prefixes=wanted.get("id"),
        labels=queries.parse_labels(wanted.get("label", ())),
        service_ids=ids["service"],
        node_ids=ids["node"],
        desired_states=states,
        up_to_date=queries.boolean_filter(wanted, "_up-to-date"),
        runtimes=wanted.get("runtime", ["container"]),
    )
    return json_response([_shape(one, call.minor) for one in found])


def _shape(task: api.Task, minor: int) -> JsonObject:
    """Without the notes that one leader leaves for the next."""
    made = shape(task, minor)
    made["Labels"] = {
        name: value for name, value in made["Labels"].items() if not name.startswith(_NOTES)
    }
    return made


def _state(word: str) -> api.TaskState.ValueType:
    if word not in TASK_STATES:
        raise HttpError(500, f"invalid task state filter: '{word}'")
    value: api.TaskState.ValueType = TASK_STATES.value(word)
    return value


async def inspect(call: Call) -> Response:
    found = await (await call.cluster()).find("task", call.params["id"])
    return json_response(_shape(found, call.minor))


ROUTES: Final = (Route("GET", "/tasks", list_tasks), Route("GET", "/tasks/{id}", inspect))
