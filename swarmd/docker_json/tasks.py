"""Tasks, and the template from which a service makes them."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.containers import CONTAINER
from swarmd.docker_json.enums import CONDITIONS, TASK_STATES
from swarmd.docker_json.field_codecs import (
    DURATION,
    INTEGER,
    OPTIONAL_INTEGER,
    STRING,
    STRING_MAP,
    STRINGS,
    TIME,
    EnumName,
    Object,
    Objects,
)
from swarmd.docker_json.networks import NETWORK_ATTACHMENT
from swarmd.docker_json.shared_types import (
    ATTACHMENT,
    DRIVER,
    GENERIC_RESOURCES,
    META,
    PORT,
    RESOURCES,
    VERSION,
)
from swarmd.docker_json.tables import (
    Field,
    JsonObject,
    Location,
    Table,
    from_json,
    lowercase_keys,
    to_json,
)
from swarmd.errors import InvalidArgumentError

_VOLUMES_SINCE: Final = 42
_LIMITS: Final[Table] = (
    Field("NanoCPUs", "nano_cpus", INTEGER),
    Field("MemoryBytes", "memory_bytes", INTEGER),
)
_REQUIREMENTS: Final[Table] = (
    Field("Limits", "limits", Object(_LIMITS, filled=True)),
    Field("Reservations", "reservations", Object(RESOURCES, filled=True)),
    Field("SwapBytes", "swap_bytes", OPTIONAL_INTEGER),
    Field("MemorySwappiness", "memory_swappiness", OPTIONAL_INTEGER),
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

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        limits = lowercase_keys(given).get("limits")
        if isinstance(limits, dict):
            from_json(_PIDS, holder.container, limits, place.child("Limits"), handled=limits)
            others = {key: value for key, value in limits.items() if key.lower() != "pids"}
            given = {key: others if value is limits else value for key, value in given.items()}
        super().read(holder, name, given, place)


_PIDS: Final[Table] = (Field("Pids", "pidsLimit", INTEGER),)
_RESTART: Final[Table] = (
    Field("Condition", "condition", EnumName(CONDITIONS)),
    Field("Delay", "delay", DURATION, kept=True),
    Field("MaxAttempts", "max_attempts", INTEGER, kept=True),
    Field("Window", "window", DURATION, kept=True),
)
_SPREAD: Final[Table] = (Field("SpreadDescriptor", "spread_descriptor", STRING, kept=True),)
_PREFERENCE: Final[Table] = (Field("Spread", "spread", Object(_SPREAD, filled=True)),)
PLATFORM: Final[Table] = (
    Field("Architecture", "architecture", STRING),
    Field("OS", "os", STRING),
)
_PLACEMENT: Final[Table] = (
    Field("Constraints", "constraints", STRINGS),
    Field("Preferences", "preferences", Objects(_PREFERENCE)),
    Field("MaxReplicas", "max_replicas", INTEGER),
    Field("Platforms", "platforms", Objects(PLATFORM)),
)
TEMPLATE: Final[Table] = (
    Field("ContainerSpec", "container", Object(CONTAINER)),
    Field("Resources", "resources", _Requirements(_REQUIREMENTS, filled=True)),
    Field("RestartPolicy", "restart", Object(_RESTART)),
    Field("Placement", "placement", Object(_PLACEMENT, filled=True)),
    Field("Networks", "networks", Objects(ATTACHMENT)),
    Field("LogDriver", "log_driver", Object(DRIVER)),
    Field("ForceUpdate", "force_update", INTEGER, kept=True),
)
_ATTACHED_CONTAINER: Final[Table] = (Field("ContainerID", "container_id", STRING, kept=True),)
_CONTAINER_STATUS: Final[Table] = (
    Field("ContainerID", "container_id", STRING, kept=True),
    Field("PID", "pid", INTEGER, kept=True),
    Field("ExitCode", "exit_code", INTEGER, kept=True),
)
_PORT_STATUS: Final[Table] = (Field("Ports", "ports", Objects(PORT)),)
_STATUS: Final[Table] = (
    Field("Timestamp", "timestamp", TIME, kept=True),
    Field("State", "state", EnumName(TASK_STATES)),
    Field("Message", "message", STRING),
    Field("Err", "err", STRING),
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

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:
        """`runtime_of` has looked at it."""


SERVICE_TEMPLATE: Final[Table] = (*TEMPLATE, Field("Runtime", "", _Runtime(of_task=False)))
TASK: Final[Table] = (
    *META,
    Field("Name", "annotations.name", STRING, hidden=True),
    Field("Labels", "annotations.labels", STRING_MAP, kept=True),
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
    Field("ServiceID", "service_id", STRING),
    Field("Slot", "slot", INTEGER),
    Field("NodeID", "node_id", STRING),
    Field("Status", "status", Object(_STATUS, filled=True), kept=True),
    Field("DesiredState", "desired_state", EnumName(TASK_STATES)),
    Field("NetworksAttachments", "networks", Objects(NETWORK_ATTACHMENT), hidden=True),
    Field("GenericResources", "assigned_generic_resources", GENERIC_RESOURCES, hidden=True),
    Field("JobIteration", "job_iteration", Object(VERSION)),
)


def task_to_json(one: api.Task, minor: int) -> JsonObject:
    """A task for a client of API 1.`minor`."""
    made = to_json(TASK, one)
    if minor >= _VOLUMES_SINCE:
        made["Volumes"] = None  # Docker has not filled it in yet
    return made


def check_runtime(template: Any) -> None:
    """Whether a service's template says what runs; raises InvalidArgumentError."""
    values = lowercase_keys(template)
    runtime = values.get("runtime") or "container"
    if runtime not in ("container", "plugin"):
        raise InvalidArgumentError("unsupported runtime")
    wanted = "containerspec" if runtime == "container" else "pluginspec"
    if values.get(wanted) is None:
        raise InvalidArgumentError("mismatched Runtime and *Spec fields")
    if runtime == "plugin":
        raise InvalidArgumentError('runtime type "plugin" only supported in experimental')
