"""Services, and how one is asked for."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.enums import FAILURE_ACTIONS, ORDERS, UPDATE_STATES
from swarmd.docker_json.field_codecs import (
    DURATION,
    INTEGER,
    RATIO,
    STRING,
    TIME,
    EnumName,
    Object,
    Objects,
)
from swarmd.docker_json.shared_types import (
    ANNOTATIONS,
    ATTACHMENT,
    ENDPOINT_SPEC,
    META,
    PORT,
    VERSION,
)
from swarmd.docker_json.tables import Field, Location, Table, from_json, lowercase_keys, to_json
from swarmd.docker_json.tasks import SERVICE_TEMPLATE, check_runtime
from swarmd.errors import InvalidArgumentError

_REPLICATED: Final[Table] = (Field("Replicas", "replicas", INTEGER, kept=True),)
_JOB: Final[Table] = (
    Field("MaxConcurrent", "max_concurrent", INTEGER, kept=True),
    Field("TotalCompletions", "total_completions", INTEGER, kept=True),
)
_MODES: Final[Table] = (
    Field("Replicated", "replicated", Object(_REPLICATED)),
    Field("Global", "global", Object(())),
    Field("ReplicatedJob", "replicated_job", Object(_JOB)),
    Field("GlobalJob", "global_job", Object(())),
)


class _Mode:
    """One of the modes; a replicated service has a replica where nothing else is said."""

    def show(self, holder: Any, name: str, *, kept: bool, whole: bool) -> Any:  # noqa: ARG002
        return to_json(_MODES, holder, whole=whole)

    def read(self, holder: Any, name: str, given: Any, place: Location) -> None:  # noqa: ARG002
        from_json(_MODES, holder, given, place)
        values = lowercase_keys(given)
        if sum(values.get(field.name.lower()) is not None for field in _MODES) > 1:
            raise InvalidArgumentError("must specify only one service mode")
        if holder.HasField("replicated_job"):
            job, counts = holder.replicated_job, lowercase_keys(values["replicatedjob"])
            if counts.get("maxconcurrent") is None:
                job.max_concurrent = 1
            if counts.get("totalcompletions") is None:
                job.total_completions = job.max_concurrent
        elif lowercase_keys(values.get("replicated")).get("replicas") is None:
            set_default_mode(holder)


def set_default_mode(spec: api.ServiceSpec) -> None:
    """One replica, unless it has another mode."""
    if spec.WhichOneof("mode") in (None, "replicated"):
        spec.replicated.replicas = 1


_UPDATE_CONFIG: Final[Table] = (
    Field("Parallelism", "parallelism", INTEGER, kept=True),
    Field("Delay", "delay", DURATION),
    Field("FailureAction", "failure_action", EnumName(FAILURE_ACTIONS)),
    Field("Monitor", "monitor", DURATION),
    Field("MaxFailureRatio", "max_failure_ratio", RATIO, kept=True),
    Field("Order", "order", EnumName(ORDERS)),
)
_SPEC: Final[Table] = (
    *ANNOTATIONS,
    Field("TaskTemplate", "task", Object(SERVICE_TEMPLATE, filled=True), kept=True),
    Field("Mode", "", _Mode()),
    Field("UpdateConfig", "update", Object(_UPDATE_CONFIG)),
    Field("RollbackConfig", "rollback", Object(_UPDATE_CONFIG)),
    Field("Networks", "networks", Objects(ATTACHMENT), hidden=True),
    Field("EndpointSpec", "endpoint", Object(ENDPOINT_SPEC, filled=True)),
)
_VIRTUAL_IP: Final[Table] = (
    Field("NetworkID", "network_id", STRING),
    Field("Addr", "addr", STRING),
)
_ENDPOINT: Final[Table] = (
    Field("Spec", "spec", Object(ENDPOINT_SPEC, filled=True), kept=True),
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
    Field("JobIteration", "job_iteration", Object(VERSION, filled=True), kept=True),
    Field("LastExecution", "last_execution", TIME, kept=True),
)
SERVICE: Final[Table] = (
    *META,
    Field("Spec", "spec", Object(_SPEC, filled=True), kept=True),
    Field("PreviousSpec", "previous_spec", Object(_SPEC)),
    Field("Endpoint", "endpoint", Object(_ENDPOINT, filled=True), kept=True),
    Field("UpdateStatus", "update_status", Object(_UPDATE_STATUS)),
    Field("JobStatus", "job_status", Object(_JOB_STATUS)),
)
STATUS: Final[Table] = (
    Field("RunningTasks", "running_tasks", INTEGER, kept=True),
    Field("DesiredTasks", "desired_tasks", INTEGER, kept=True),
    Field("CompletedTasks", "completed_tasks", INTEGER, kept=True),
)
"""Of a service's counts, which a list has with `status=true`."""


def read_service(given: Any, warnings: list[str]) -> api.ServiceSpec:
    """Parse a service spec. Raises InvalidArgumentError."""
    spec = api.ServiceSpec()
    check_runtime(lowercase_keys(given).get("tasktemplate"))
    from_json(_SPEC, spec, given, Location(warnings, "ServiceSpec"))
    if spec.WhichOneof("mode") is None:
        set_default_mode(spec)
    if spec.task.networks:
        if spec.networks and spec.networks != spec.task.networks:
            warnings.append("ServiceSpec.Networks is ignored because TaskTemplate.Networks is set")
        spec.ClearField("networks")
    return spec
