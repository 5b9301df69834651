"""Conversion of tasks and task templates."""

from typing import Any, Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.containers import CONTAINER
from swarmd.features.docker_json.enums import CONDITIONS, TASK_STATES
from swarmd.features.docker_json.field_codecs import (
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
from swarmd.features.docker_json.networks import NETWORK_ATTACHMENT
from swarmd.features.docker_json.shared_types import (
    ATTACHMENT,
    DRIVER,
    GENERIC_RESOURCES,
    META,
    PORT,
    RESOURCES,
    VERSION,
)
from swarmd.features.docker_json.tables import (
    Field,
    JsonObject,
    Location,
    Table,
    from_json,
    lowercase_keys,
    to_json,
)

_VOLUMES_SINCE: Final = 42
_LIMITS: Final[Table] = (
    Field("NanoCPUs", "nano_cpus", INTEGER),
    Field("MemoryBytes", "memory_bytes", INTEGER),
)
_REQUIREMENTS: Final[Table] = (
    Field("Limits", "limits", Object(_LIMITS, expand=True)),
    Field("Reservations", "reservations", Object(RESOURCES, expand=True)),
    Field("SwapBytes", "swap_bytes", OPTIONAL_INTEGER),
    Field("MemorySwappiness", "memory_swappiness", OPTIONAL_INTEGER),
)


class _Requirements(Object):
    """Resource requirements, plus the PID limit that SwarmKit stores in the container spec."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:
        result = super().encode(message, name, always=always, full=full)
        pids_limit = message.container.pidsLimit
        if full or pids_limit:
            result = result or {}
            result.setdefault("Limits", {})["Pids"] = pids_limit
        return result

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        limits = lowercase_keys(data).get("limits")
        if isinstance(limits, dict):
            from_json(_PIDS, message.container, limits, location.child("Limits"), handled=limits)
            others = {key: value for key, value in limits.items() if key.lower() != "pids"}
            data = {key: others if value is limits else value for key, value in data.items()}
        super().decode(message, name, data, location)


_PIDS: Final[Table] = (Field("Pids", "pidsLimit", INTEGER),)


class _RestartPolicy(Object):
    """A restart policy. An omitted condition means "any", whereas protobuf's default is "none"."""

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        getattr(message, name).condition = api.RestartPolicy.ANY
        super().decode(message, name, data, location)


_RESTART: Final[Table] = (
    Field("Condition", "condition", EnumName(CONDITIONS)),
    Field("Delay", "delay", DURATION, always=True),
    Field("MaxAttempts", "max_attempts", INTEGER, always=True),
    Field("Window", "window", DURATION, always=True),
)
_SPREAD: Final[Table] = (Field("SpreadDescriptor", "spread_descriptor", STRING, always=True),)
_PREFERENCE: Final[Table] = (Field("Spread", "spread", Object(_SPREAD, expand=True)),)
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
    Field("Resources", "resources", _Requirements(_REQUIREMENTS, expand=True)),
    Field("RestartPolicy", "restart", _RestartPolicy(_RESTART)),
    Field("Placement", "placement", Object(_PLACEMENT, expand=True)),
    Field("Networks", "networks", Objects(ATTACHMENT)),
    Field("LogDriver", "log_driver", Object(DRIVER)),
    Field("ForceUpdate", "force_update", INTEGER, always=True),
)
_ATTACHED_CONTAINER: Final[Table] = (Field("ContainerID", "container_id", STRING, always=True),)
_CONTAINER_STATUS: Final[Table] = (
    Field("ContainerID", "container_id", STRING, always=True),
    Field("PID", "pid", INTEGER, always=True),
    Field("ExitCode", "exit_code", INTEGER, always=True),
)
_PORT_STATUS: Final[Table] = (Field("Ports", "ports", Objects(PORT)),)
_STATUS: Final[Table] = (
    Field("Timestamp", "timestamp", TIME, always=True),
    Field("State", "state", EnumName(TASK_STATES)),
    Field("Message", "message", STRING),
    Field("Err", "err", STRING),
    Field("ContainerStatus", "container", Object(_CONTAINER_STATUS, expand=True)),
    Field("PortStatus", "port_status", Object(_PORT_STATUS, expand=True), always=True),
)


class _Runtime:
    """The Runtime field. For a task, Docker includes it only if it is "attachment"."""

    def __init__(self, *, for_task: bool) -> None:
        self._for_task = for_task

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        runtime = message.WhichOneof("runtime") or "container"
        if full:
            return runtime
        if self._for_task:
            return runtime if runtime == "attachment" else None
        return message.generic.kind if runtime == "generic" else runtime

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:
        """Do nothing, because `check_runtime` has already validated the value."""


SERVICE_TEMPLATE: Final[Table] = (*TEMPLATE, Field("Runtime", "", _Runtime(for_task=False)))
TASK: Final[Table] = (
    *META,
    Field("Name", "annotations.name", STRING, hidden=True),
    Field("Labels", "annotations.labels", STRING_MAP, always=True),
    Field(
        "Spec",
        "spec",
        Object(
            (
                *TEMPLATE,
                Field("Runtime", "", _Runtime(for_task=True)),
                Field(
                    "NetworkAttachmentSpec",
                    "attachment",
                    Object(_ATTACHED_CONTAINER),
                    hidden=True,
                ),
            ),
            expand=True,
        ),
        always=True,
    ),
    Field("ServiceID", "service_id", STRING),
    Field("Slot", "slot", INTEGER),
    Field("NodeID", "node_id", STRING),
    Field("Status", "status", Object(_STATUS, expand=True), always=True),
    Field("DesiredState", "desired_state", EnumName(TASK_STATES)),
    Field("NetworksAttachments", "networks", Objects(NETWORK_ATTACHMENT), hidden=True),
    Field("GenericResources", "assigned_generic_resources", GENERIC_RESOURCES, hidden=True),
    Field("JobIteration", "job_iteration", Object(VERSION)),
)


def task_to_json(task: api.Task, minor: int) -> JsonObject:
    """Return a task as JSON for API version 1.`minor`."""
    result = to_json(TASK, task)
    if minor >= _VOLUMES_SINCE:
        result["Volumes"] = None  # Docker does not populate this field either
    return result


def check_runtime(template: Any) -> None:
    """Raise InvalidArgumentError unless the template has a supported runtime and its spec."""
    values = lowercase_keys(template)
    runtime = values.get("runtime") or "container"
    if runtime not in ("container", "plugin"):
        raise InvalidArgumentError("unsupported runtime")
    spec_key = "containerspec" if runtime == "container" else "pluginspec"
    if values.get(spec_key) is None:
        raise InvalidArgumentError("mismatched Runtime and *Spec fields")
    if runtime == "plugin":
        raise InvalidArgumentError('runtime type "plugin" only supported in experimental')
