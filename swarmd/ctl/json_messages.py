"""Typed views of the messages that the daily commands receive as JSON.

Each class declares the fields of a protobuf message that the commands use, with their defaults.
They are plain classes, because importing protobuf or creating dataclasses would slow every command.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, get_args

Fields = dict[str, Any]
"""A message in the form of `swarmd.api.json_form`, which omits default values."""


class Message:
    """A received message. Fields that its class does not declare are only in `fields`."""

    _nested: ClassVar[dict[str, type["Message"] | None]]

    def __init_subclass__(cls) -> None:
        cls._nested = {name: _message_type(kind) for name, kind in cls.__annotations__.items()}

    def __init__(self, fields: Fields | None = None) -> None:
        self.fields = fields or {}
        for name in self.fields.keys() & self._nested.keys():
            value = self.fields[name]
            if kind := self._nested[name]:
                value = list(map(kind, value)) if isinstance(value, list) else kind(value)
            setattr(self, name, value)

    def __bool__(self) -> bool:
        return bool(self.fields)


def _message_type(annotation: Any) -> type[Message] | None:
    kind = next(iter(get_args(annotation)), annotation)
    return kind if isinstance(kind, type) and issubclass(kind, Message) else None


class Failure(Message):
    task_id: str = ""
    at: float = 0.0
    exit_code: int = 0
    err: str = ""


class ReplicaState(Message):
    slot: int = 0
    state: str = ""
    reason: str = ""
    has_problem: bool = False
    is_serving: bool = False


class ServiceState(Message):
    service_id: str = ""
    name: str = ""
    state: str = ""
    reason: str = ""
    has_problem: bool = False
    has_schedule: bool = False
    running: int = 0
    desired: int = 0
    restarts: int = 0
    last_failure: Failure = Failure()
    next_start_at: float = 0.0
    dependency_wait: str = ""
    other_releases: Mapping[str, int] = {}
    replicas: Sequence[ReplicaState] = ()


class JournalTask(Message):
    uptime_seconds: float = 0.0


class JournalEntry(Message):
    at: float = 0.0
    what: str = ""
    why: str = ""
    tasks: Sequence[JournalTask] = ()


class ProgramEvent(Message):
    entry: JournalEntry = JournalEntry()
    count: int = 0
    first_at: float = 0.0
    said: str = ""


class OutputLine(Message):
    at: float = 0.0
    text: str = ""


class Details(Message):
    command: Sequence[str] = ()
    image: str = ""
    user: str = ""
    directory: str = ""
    ports: Sequence[int] = ()
    hosts: Sequence[str] = ()
    release: str = ""
    deployed_at: float = 0.0
    author: str = ""
    cpu_percent: float = 0.0
    memory_bytes: int = 0
    oom_kills: int = 0
    exits: Sequence[ProgramEvent] = ()
    output: Sequence[OutputLine] = ()
    open_ports: Sequence[str] = ()
    closed_ports: Sequence[str] = ()
    read_only_release: bool = False


class Program(Message):
    state: ServiceState = ServiceState()
    stack: str = ""
    up_since: float = 0.0
    last_run_at: float = 0.0
    next_run_at: float = 0.0
    has_crashed: bool = False
    said: str = ""
    details: Details = Details()
    is_endpoint: bool = False
    supervisor_names: str = ""
    slots: Sequence[int] = ()
    recovering_task_ids: Sequence[str] = ()


class Target(Message):
    name: str = ""
    is_stack: bool = False
    is_all: bool = False
    service_ids: Sequence[str] = ()
    task_id: str = ""


class GetTargetsResponse(Message):
    targets: Sequence[Target] = ()
    node_id: str = ""
    hostname: str = ""


class GetStartedProgramResponse(Message):
    service_id: str = ""
    spec_version: int = 0
    spec_json: str = ""
    has_problem: bool = False
    started_by: str = ""


class ListProgramsResponse(Message):
    programs: Sequence[Program] = ()
    targets: Sequence[Target] = ()
    down_hosts: Sequence[str] = ()
    degraded_hosts: Sequence[str] = ()
    host_problems: Sequence[str] = ()
    silent_hosts: Sequence[str] = ()
    local_states: Sequence[ServiceState] = ()


class DomainStatus(Message):
    name: str = ""
    service_id: str = ""
    errors: Sequence[str] = ()


class ListDomainsResponse(Message):
    domains: Sequence[DomainStatus] = ()
    problems: Sequence[str] = ()


class ClusterWarning(Message):
    sentence: str = ""
    command: str = ""
    is_problem: bool = False


class GetConditionResponse(Message):
    warnings: Sequence[ClusterWarning] = ()


class Version(Message):
    index: int = 0


class Meta(Message):
    version: Version = Version()
    created_at: float = 0.0


class Origin(Message):
    author: str = ""


class Member(Message):
    name: str = ""
    change: str = "NONE"
    pending: bool = False
    remark: str = ""


class DeploymentFailure(Message):
    service: str = ""
    message: str = ""
    task_id: str = ""
    output: Sequence[str] = ()
    read_only_release: bool = False


class Deployment(Message):
    id: str = ""
    meta: Meta = Meta()
    action: str = "DEPLOY"
    subject: str = ""
    origin: Origin = Origin()
    state: str = "RUNNING"
    cause: str = ""
    failures: Sequence[DeploymentFailure] = ()
    warnings: Sequence[str] = ()
    members: Sequence[Member] = ()
    detached: bool = False
    restored: int = 0


class Annotations(Message):
    name: str = ""


class ServiceSpec(Message):
    annotations: Annotations = Annotations()


class Service(Message):
    spec: ServiceSpec = ServiceSpec()


class Progress(Message):
    service: Service = Service()
    reasons: Sequence[str] = ()


class StartDeploymentResponse(Message):
    deployment: Deployment = Deployment()
    other: Deployment = Deployment()
    differences: Sequence[str] = ()


class GetDeploymentResponse(Message):
    deployment: Deployment = Deployment()
    progress: Sequence[Progress] = ()
