"""Tasks, and the template from which a service makes them."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.containers import CONTAINER
from swarmd.docker_json.kinds import (
    DURATION,
    MAYBE_NUMBER,
    NUMBER,
    PAIRS,
    TEXT,
    TEXTS,
    TIME,
    Object,
    Objects,
    Word,
)
from swarmd.docker_json.networks import ATTACHED
from swarmd.docker_json.pieces import (
    ATTACHMENT,
    DRIVER,
    GENERIC_RESOURCES,
    META,
    PORT,
    RESOURCES,
    VERSION,
)
from swarmd.docker_json.tables import Field, Place, Shape, Table, fill, lowered, shown
from swarmd.docker_json.words import CONDITIONS, TASK_STATES
from swarmd.errors import InvalidArgumentError

_VOLUMES_SINCE: Final = 42
_LIMITS: Final[Table] = (
    Field("NanoCPUs", "nano_cpus", NUMBER),
    Field("MemoryBytes", "memory_bytes", NUMBER),
)
_REQUIREMENTS: Final[Table] = (
    Field("Limits", "limits", Object(_LIMITS, filled=True)),
    Field("Reservations", "reservations", Object(RESOURCES, filled=True)),
    Field("SwapBytes", "swap_bytes", MAYBE_NUMBER),
    Field("MemorySwappiness", "memory_swappiness", MAYBE_NUMBER),
)


class _Requirements(Object):
    """Resources: Docker has the limit of processes among them, SwarmKit in the container."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:
        made = super().show(holder, name, kept=kept, whole=whole)
        most = holder.container.pidsLimit
        if whole or most:
            made = made or {}
            made.setdefault("Limits", {})["Pids"] = most
        return made

    def read(self, holder: Any, name: str, given: Any, place: Place) -> None:
        limits = lowered(given).get("limits")
        if isinstance(limits, dict):
            fill(_PIDS, holder.container, limits, place.within("Limits"), handled=limits)
            others = {key: value for key, value in limits.items() if key.lower() != "pids"}
            given = {key: others if value is limits else value for key, value in given.items()}
        super().read(holder, name, given, place)


_PIDS: Final[Table] = (Field("Pids", "pidsLimit", NUMBER),)
_RESTART: Final[Table] = (
    Field("Condition", "condition", Word(CONDITIONS)),
    Field("Delay", "delay", DURATION, kept=True),
    Field("MaxAttempts", "max_attempts", NUMBER, kept=True),
    Field("Window", "window", DURATION, kept=True),
)
_SPREAD: Final[Table] = (Field("SpreadDescriptor", "spread_descriptor", TEXT, kept=True),)
_PREFERENCE: Final[Table] = (Field("Spread", "spread", Object(_SPREAD, filled=True)),)
PLATFORM: Final[Table] = (
    Field("Architecture", "architecture", TEXT),
    Field("OS", "os", TEXT),
)
_PLACEMENT: Final[Table] = (
    Field("Constraints", "constraints", TEXTS),
    Field("Preferences", "preferences", Objects(_PREFERENCE)),
    Field("MaxReplicas", "max_replicas", NUMBER),
    Field("Platforms", "platforms", Objects(PLATFORM)),
)
TEMPLATE: Final[Table] = (
    Field("ContainerSpec", "container", Object(CONTAINER)),
    Field("Resources", "resources", _Requirements(_REQUIREMENTS, filled=True)),
    Field("RestartPolicy", "restart", Object(_RESTART)),
    Field("Placement", "placement", Object(_PLACEMENT, filled=True)),
    Field("Networks", "networks", Objects(ATTACHMENT)),
    Field("LogDriver", "log_driver", Object(DRIVER)),
    Field("ForceUpdate", "force_update", NUMBER, kept=True),
)
_ATTACHED_CONTAINER: Final[Table] = (Field("ContainerID", "container_id", TEXT, kept=True),)
_CONTAINER_STATUS: Final[Table] = (
    Field("ContainerID", "container_id", TEXT, kept=True),
    Field("PID", "pid", NUMBER, kept=True),
    Field("ExitCode", "exit_code", NUMBER, kept=True),
)
_PORT_STATUS: Final[Table] = (Field("Ports", "ports", Objects(PORT)),)
_STATUS: Final[Table] = (
    Field("Timestamp", "timestamp", TIME, kept=True),
    Field("State", "state", Word(TASK_STATES)),
    Field("Message", "message", TEXT),
    Field("Err", "err", TEXT),
    Field("ContainerStatus", "container", Object(_CONTAINER_STATUS, filled=True)),
    Field("PortStatus", "port_status", Object(_PORT_STATUS, filled=True), kept=True),
)


class _Runtime:
    """How a service's tasks run; of a task, Docker only tells that of a container it attached."""

    def __init__(self, *, of_task: bool) -> None:
        self._of_task = of_task

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        runtime = holder.WhichOneof("runtime") or "container"
        if whole:
            return runtime
        if self._of_task:
            return runtime if runtime == "attachment" else None
        return holder.generic.kind if runtime == "generic" else runtime

    def read(self, holder: Any, name: str, given: Any, place: Place) -> None:
        """`runtime_of` has looked at it."""


SERVICE_TEMPLATE: Final[Table] = (*TEMPLATE, Field("Runtime", "", _Runtime(of_task=False)))
TASK: Final[Table] = (
    *META,
    Field("Name", "annotations.name", TEXT, hidden=True),
    Field("Labels", "annotations.labels", PAIRS, kept=True),
    Field(
        "Spec",
        "spec",
        Object(
            (
                *TEMPLATE,
                Field("Runtime", "", _Runtime(of_task=True)),
                Field(
                    "NetworkAttachmentSpec",
                    "attachment",
                    Object(_ATTACHED_CONTAINER),
                    hidden=True,
                ),
            ),
            filled=True,
        ),
        kept=True,
    ),
    Field("ServiceID", "service_id", TEXT),
    Field("Slot", "slot", NUMBER),
    Field("NodeID", "node_id", TEXT),
    Field("Status", "status", Object(_STATUS, filled=True), kept=True),
    Field("DesiredState", "desired_state", Word(TASK_STATES)),
    Field("NetworksAttachments", "networks", Objects(ATTACHED), hidden=True),
    Field("GenericResources", "assigned_generic_resources", GENERIC_RESOURCES, hidden=True),
    Field("JobIteration", "job_iteration", Object(VERSION)),
)


def task(one: api.Task, minor: int) -> Shape:
    """A task for a client of API 1.`minor`."""
    made = shown(TASK, one)
    if minor >= _VOLUMES_SINCE:
        made["Volumes"] = None  # Docker has not filled it in yet
    return made


def check_runtime(template: Any) -> None:
    """Whether a service's template says what runs; raises InvalidArgumentError."""
    values = lowered(template)
    runtime = values.get("runtime") or "container"
    if runtime not in ("container", "plugin"):
        raise InvalidArgumentError("unsupported runtime")
    wanted = "containerspec" if runtime == "container" else "pluginspec"
    if values.get(wanted) is None:
        raise InvalidArgumentError("mismatched Runtime and *Spec fields")
    if runtime == "plugin":
        raise InvalidArgumentError('runtime type "plugin" only supported in experimental')
