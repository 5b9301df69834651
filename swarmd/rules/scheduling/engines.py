"""Select the kind of engine that runs a task. Shared by the scheduler and the agent."""

from enum import StrEnum

from swarmd import api
from swarmd.api import images


class EngineKind(StrEnum):
    """The engine names that nodes advertise."""

    SUPERVISOR = "supervisor"
    DOCKER = "docker"


def engine_of(task: api.Task) -> EngineKind | None:
    """Return the engine for a task, or None if its runtime is unsupported.

    Network attachments always go to Docker Engine, which may still reject them.
    """
    match task.spec.WhichOneof("runtime"):
        case "container" if images.is_host(task.spec.container.image):
            return EngineKind.SUPERVISOR
        case "container" | "attachment":
            return EngineKind.DOCKER
        case _:
            return None
