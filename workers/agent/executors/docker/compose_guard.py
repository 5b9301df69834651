"""Keep a task off the data that the same service still uses under Docker Compose.

A database's lock file does not protect it, because each container has its own process IDs.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.rules import labels, volumes
from workers.agent.executors.docker import container
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import RejectedError

_SERVICE_LABEL: Final = "com.docker.compose.service"
# An image that Compose has built passes the service's label on to every container.
_OF_COMPOSE: Final = "com.docker.compose.oneoff=False"
Summary = Mapping[str, Any]


async def check(engine: Engine, task: api.Task) -> None:
    """Raise RejectedError if such a container writes to one of the task's volumes or paths."""
    service = task.service_annotations
    if data := set(volumes.local_data(task.spec)):
        others = await _list_running(engine, _OF_COMPOSE)
        if conflict := _describe_conflict(others, service.name, service.labels, data):
            raise RejectedError(conflict)


async def describe_copies(engine: Engine, owner: str) -> str:
    """Describe a container that Compose has started on a running task's data, or return ""."""
    if not (others := await _list_running(engine, _OF_COMPOSE)):
        return ""
    for own in await _list_running(engine, f"{container.OWNER_LABEL}={owner}"):
        name = own["Labels"].get(container.SERVICE_NAME_LABEL, "")
        if conflict := _describe_conflict(others, name, own["Labels"], _written(own)):
            return f"{name} runs twice, because {conflict}"
    return ""


async def _list_running(engine: Engine, label: str) -> list[Summary]:
    return list(await engine.call(lambda client: client.containers(filters={"label": [label]})))


def _describe_conflict(
    others: Iterable[Summary], name: str, own_labels: Mapping[str, str], data: set[str]
) -> str:
    service = name.removeprefix(f"{own_labels.get(labels.STACK, '')}_")
    for other in others:
        if other["Labels"].get(_SERVICE_LABEL) == service and (shared := data & _written(other)):
            return (
                f"the container {other['Names'][0].lstrip('/')} of Docker Compose also uses"
                f" {min(shared)}: stop it with `docker compose down`, without --volumes"
            )
    return ""


def _written(summary: Summary) -> set[str]:
    paths = (item.get("Name") or item["Source"] for item in summary["Mounts"] if item["RW"])
    return {path for path in paths if not path.endswith(".sock")}
