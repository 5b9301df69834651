"""Conversion of services and service specs."""

from typing import Any, Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.features.docker_json.enums import FAILURE_ACTIONS, ORDERS, UPDATE_STATES
from swarmd.features.docker_json.field_codecs import (
    DURATION,
    INTEGER,
    RATIO,
    STRING,
    TIME,
    EnumName,
    Object,
    Objects,
)
from swarmd.features.docker_json.shared_types import (
    ANNOTATIONS,
    ATTACHMENT,
    ENDPOINT_SPEC,
    META,
    PORT,
    VERSION,
)
from swarmd.features.docker_json.tables import (
    Field,
    Location,
    Table,
    from_json,
    lowercase_keys,
    to_json,
)
from swarmd.features.docker_json.tasks import SERVICE_TEMPLATE, check_runtime

_REPLICATED: Final[Table] = (Field("Replicas", "replicas", INTEGER, always=True),)
_JOB: Final[Table] = (
    Field("MaxConcurrent", "max_concurrent", INTEGER, always=True),
    Field("TotalCompletions", "total_completions", INTEGER, always=True),
)
_MODES: Final[Table] = (
    Field("Replicated", "replicated", Object(_REPLICATED)),
    Field("Global", "global", Object(())),
    Field("ReplicatedJob", "replicated_job", Object(_JOB)),
    Field("GlobalJob", "global_job", Object(())),
)


class _Mode:
    """The service mode. Omitted replica and job counts get Docker's defaults."""

    def encode(self, message: Any, name: str, *, always: bool, full: bool) -> Any:  # noqa: ARG002
        return to_json(_MODES, message, full=full)

    def decode(self, message: Any, name: str, data: Any, location: Location) -> None:  # noqa: ARG002
        from_json(_MODES, message, data, location)
        values = lowercase_keys(data)
        if sum(values.get(field.name.lower()) is not None for field in _MODES) > 1:
            raise InvalidArgumentError("must specify only one service mode")
        if message.HasField("replicated_job"):
            job, counts = message.replicated_job, lowercase_keys(values["replicatedjob"])
            if counts.get("maxconcurrent") is None:
                job.max_concurrent = 1
            if counts.get("totalcompletions") is None:
                job.total_completions = job.max_concurrent
        elif lowercase_keys(values.get("replicated")).get("replicas") is None:
            set_default_mode(message)


def set_default_mode(spec: api.ServiceSpec) -> None:
    """Set the replica count to 1, unless the service is global or a job."""
    if spec.WhichOneof("mode") in (None, "replicated"):
        spec.replicated.replicas = 1


_UPDATE_CONFIG: Final[Table] = (
    Field("Parallelism", "parallelism", INTEGER, always=True),
    Field("Delay", "delay", DURATION),
    Field("FailureAction", "failure_action", EnumName(FAILURE_ACTIONS)),
    Field("Monitor", "monitor", DURATION),
    Field("MaxFailureRatio", "max_failure_ratio", RATIO, always=True),
    Field("Order", "order", EnumName(ORDERS)),
)
_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("TaskTemplate", "task", Object(SERVICE_TEMPLATE, expand=True), always=True),
    Field("Mode", "", _Mode()),
    Field("UpdateConfig", "update", Object(_UPDATE_CONFIG)),
    Field("RollbackConfig", "rollback", Object(_UPDATE_CONFIG)),
    Field("Networks", "networks", Objects(ATTACHMENT), hidden=True),
    Field("EndpointSpec", "endpoint", Object(ENDPOINT_SPEC, expand=True)),
)
_VIRTUAL_IP: Final[Table] = (
    Field("NetworkID", "network_id", STRING),
    Field("Addr", "addr", STRING),
)
_ENDPOINT: Final[Table] = (
    Field("Spec", "spec", Object(ENDPOINT_SPEC, expand=True), always=True),
    Field("Ports", "ports", Objects(PORT)),
    Field("VirtualIPs", "virtual_ips", Objects(_VIRTUAL_IP)),
)
_UPDATE_STATUS: Final[Table] = (
    Field("State", "state", EnumName(UPDATE_STATES)),
    Field("StartedAt", "started_at", TIME),
    Field("CompletedAt", "completed_at", TIME),
    Field("Message", "message", STRING),
)
_JOB_STATUS: Final[Table] = (
    Field("JobIteration", "job_iteration", Object(VERSION, expand=True), always=True),
    Field("LastExecution", "last_execution", TIME, always=True),
)
SERVICE: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, expand=True), always=True),
    Field("PreviousSpec", "previous_spec", Object(_SPEC)),
    Field("Endpoint", "endpoint", Object(_ENDPOINT, expand=True), always=True),
    Field("UpdateStatus", "update_status", Object(_UPDATE_STATUS)),
    Field("JobStatus", "job_status", Object(_JOB_STATUS)),
)
STATUS: Final[Table] = (
    Field("RunningTasks", "running_tasks", INTEGER, always=True),
    Field("DesiredTasks", "desired_tasks", INTEGER, always=True),
    Field("CompletedTasks", "completed_tasks", INTEGER, always=True),
)
"""The task counts that GET /services?status=true adds to each service."""


def read_service(data: Any, warnings: list[str]) -> api.ServiceSpec:
    """Parse a service spec. Raises InvalidArgumentError."""
    spec = api.ServiceSpec()
    check_runtime(lowercase_keys(data).get("tasktemplate"))
    from_json(_SPEC, spec, data, Location(warnings, "ServiceSpec"))
    if spec.WhichOneof("mode") is None:
        set_default_mode(spec)
    if spec.task.networks:
        if spec.networks and spec.networks != spec.task.networks:
            warnings.append("ServiceSpec.Networks is ignored because TaskTemplate.Networks is set")
        spec.ClearField("networks")
    return spec
