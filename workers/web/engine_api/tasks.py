"""The /tasks endpoints."""

from typing import Final

from swarmd import api
from swarmd.features.docker_json.enums import TASK_STATES
from swarmd.features.docker_json.tables import JsonObject
from swarmd.features.docker_json.tasks import task_to_json
from workers.web.engine_api import queries, removed_tasks
from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_INTERNAL_LABEL_PREFIX: Final = "swarmd."
_FILTERS: Final = (
    *("name", "id", "label", "service", "node", "desired-state", "runtime", "_up-to-date"),
)


async def list_tasks(call: Call) -> Response:
    filters = queries.parse_filters(call.request.query, _FILTERS)
    states = [_parse_state(value) for value in filters.get("desired-state", ())]
    cluster = await call.cluster()
    ids = {
        kind: [(await cluster.find(kind, value)).id for value in filters.get(kind, ())]
        for kind in ("service", "node")
    }
    tasks = await cluster.list(
        "task",
        name_prefixes=filters.get("name"),
        id_prefixes=filters.get("id"),
        labels=queries.parse_labels(filters.get("label", ())),
        service_ids=ids["service"],
        node_ids=ids["node"],
        desired_states=states,
        up_to_date=queries.boolean_filter(filters, "_up-to-date"),
        runtimes=filters.get("runtime", ["container"]),
    )
    return json_response([_to_public_json(task, call.minor) for task in tasks])


def _to_public_json(task: api.Task, minor: int) -> JsonObject:
    """Convert a task, omitting the labels that managers use for internal bookkeeping."""
    result = task_to_json(task, minor)
    result["Labels"] = {
        name: value
        for name, value in result["Labels"].items()
        if not name.startswith(_INTERNAL_LABEL_PREFIX)
    }
    return result


def _parse_state(name: str) -> api.TaskState.ValueType:
    if name not in TASK_STATES:
        raise HttpError(500, f"invalid task state filter: '{name}'")
    value: api.TaskState.ValueType = TASK_STATES.value(name)
    return value


async def inspect(call: Call) -> Response:
    reference = call.params["id"]
    task = removed_tasks.find(call.host.user, reference)
    task = task or await (await call.cluster()).find("task", reference)
    return json_response(_to_public_json(task, call.minor))


ROUTES: Final = (Route("GET", "/tasks", list_tasks), Route("GET", "/tasks/{id}", inspect))
