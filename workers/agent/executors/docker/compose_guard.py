"""Keep a task off the data that the same service still uses under Docker Compose.

A database's lock file does not protect it, because each container has its own process IDs.
"""

from swarmd import api
from swarmd.rules import labels, volumes
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.errors import RejectedError


async def check(engine: Engine, task: api.Task) -> None:
    """Raise RejectedError if such a container writes to one of the task's volumes or paths."""
    service = task.service_annotations
    if not (data := set(volumes.local_data(task.spec))):
        return
    name = service.name.removeprefix(f"{service.labels.get(labels.STACK, '')}_")
    # An image that Compose has built passes the first label on to every container.
    selector = [f"com.docker.compose.service={name}", "com.docker.compose.oneoff=False"]
    for other in await engine.call(lambda client: client.containers(filters={"label": selector})):
        written = {item.get("Name") or item["Source"] for item in other["Mounts"] if item["RW"]}
        if shared := data & written:
            raise RejectedError(
                f"the container {other['Names'][0].lstrip('/')} of Docker Compose still uses"
                f" {min(shared)}: stop it with `docker compose down`, without --volumes"
            )
